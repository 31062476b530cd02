// SPDX-License-Identifier: Apache-2.0

package tlscert

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"strings"
	"time"

	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/internal/base/retry"
)

// Reloader keeps certificates up to date with their files. It belongs to one goroutine.
type Reloader struct {
	certificates []*Certificate
	changed      func()
	log          *slog.Logger
	// told is the last logged reload error of each certificate, and warned when its problems were
	// last logged.
	told   map[*Certificate]string
	warned map[*Certificate]time.Time
}

// NewReloader returns a Reloader that calls changed after it has replaced a certificate.
func NewReloader(all []*Certificate, changed func(), log *slog.Logger) *Reloader {
	return &Reloader{all, changed, log, map[*Certificate]string{}, map[*Certificate]time.Time{}}
}

// renewEvery is how often the files of certificates are read again.
const renewEvery = 2 * time.Second

// Run reads the files of the certificates again, now and then.
func (r *Reloader) Run(ctx context.Context) error {
	for {
		r.Warn(time.Now())
		if retry.Sleep(ctx, clock.InAligned(renewEvery)) != nil {
			return nil
		}
		r.Reload()
	}
}

// WarnEvery is how often the problems of a certificate are logged.
const WarnEvery = 24 * time.Hour

// Warn logs the problems of each certificate.
func (r *Reloader) Warn(now time.Time) {
	for _, c := range r.certificates {
		why := cmp.Or(strings.Join(c.Problems(now), "; "), c.Warning(now))
		if why != "" && now.Sub(r.warned[c]) >= WarnEvery {
			r.warned[c] = now
			r.log.Warn(why)
		}
	}
}

// Reload reads the files, and logs each new error once.
func (r *Reloader) Reload() {
	for _, c := range r.certificates {
		news, err := c.renew()
		switch {
		case err != nil && r.told[c] != err.Error():
			r.told[c] = err.Error()
			r.log.Warn("cannot reload the tls certificate; the previous one stays in use", "error", err)
		case err != nil: // twice in a row, so not just between the writes of a certificate and its key
			c.unloadable.Store(fmt.Sprintf(
				"cannot reload the tls files, so changes to them have no effect and a restart would fail: %v",
				err,
			))
		default:
			c.unloadable.Store("")
			delete(r.told, c)
		}
		if news {
			r.log.Info("loaded a new tls certificate", "path", c.files.Cert, "until", c.now.Load().until)
			if why := c.now.Load().rejection; why != "" {
				r.log.Warn(why)
			}
			r.changed()
		}
	}
}
