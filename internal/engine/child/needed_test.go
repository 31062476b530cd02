// SPDX-License-Identifier: Apache-2.0

package child

import (
	"context"
	"log/slog"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

func TestRestartWhenNeeded(t *testing.T) {
	for name, c := range map[string]struct{ neededAfter, want time.Duration }{
		"no primary":         {0, 30 * time.Second},
		"primary lost later": {99500 * time.Millisecond, 100 * time.Second},
		"another one serves": {time.Hour, DefaultWindow},
	} {
		synctest.Test(t, func(t *testing.T) {
			child := &Child{
				log:   slog.New(slog.DiscardHandler),
				again: make(chan struct{}, 1),
				news:  make(chan struct{}),
			}
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			var needed atomic.Bool
			defer time.AfterFunc(c.neededAfter, func() { needed.Store(true) }).Stop()
			go child.RestartWhenNeeded(ctx, needed.Load)
			began := time.Now()
			child.rest(ctx, &EndedError{Code: 1}, "", DefaultWindow, true)
			if waited := time.Since(began); waited != c.want {
				t.Errorf("%s: waited %v, want %v", name, waited, c.want)
			}
		})
	}
}
