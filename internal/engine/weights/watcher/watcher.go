// SPDX-License-Identifier: Apache-2.0

// Package watcher finds out which weights a node's model server has loaded.
//
// It asks the server, finds its process, and takes the fingerprint of the files. That is done once for
// each process, and kept in the data directory: the files may be replaced while the server runs.
package watcher

import (
	"context"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/hastate/hastate/internal/base/input"
	"github.com/hastate/hastate/internal/engine/adapter"
	"github.com/hastate/hastate/internal/engine/preset"
	"github.com/hastate/hastate/internal/engine/weights"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

const (
	// interval is how often a running server is asked. Some change their models without a restart.
	interval = 10 * time.Second
	// patience is how long a server that has come up is kept from requests until it is identified.
	patience = 3 * time.Second
)

// Launcher is an instance whose server this node starts.
type Launcher interface {
	// Launched returns a process that lives as long as the running server, and the server's command.
	Launched() (pid int, command []string)
	// WorkersWeights returns the fingerprint, or "", of what each further rank has loaded. kind is the
	// server's preset.
	WorkersWeights(ctx context.Context, kind string) []string
}

// Config says which server a Watcher identifies.
type Config struct {
	Attach adapter.Config
	// Address is the host:port on which it takes requests.
	Address string
	// Variant is that of its models.
	Variant string
	// Launcher is nil unless this node starts it.
	Launcher Launcher
	// File keeps the result.
	File string
	// Edit identifies the edit of the fleet's file that is being applied, or returns "".
	Edit func() string
	// OnChange gets each new identity. It must not block.
	OnChange func(weights.Identity)
	Logger   *slog.Logger
}

// Watcher is an instance that is identified before it is reported as ready.
type Watcher struct {
	adapter.Instance
	cfg Config
	// opened is when this node began to watch.
	opened time.Time
	// patience is the constant, except in tests.
	patience time.Duration
	// requests takes a channel, which is closed when a server that has come up is identified.
	requests chan chan struct{}
	// up is set while the server has its weights.
	up   atomic.Bool
	last atomic.Pointer[record]
	// version is the NAME:VERSION, or "", that the server had when it was last up.
	version atomic.Pointer[string]
	// atStart is what was seen when the server last started. Only Run uses it and the next fields.
	atStart sighting
	// described is the server's last description.
	described []preset.Description
	// published is the last argument of Config.OnChange.
	published weights.Identity
}

// New wraps an instance, and passes the identity that it last had to cfg.OnChange.
func New(in adapter.Instance, cfg Config) *Watcher {
	w := &Watcher{Instance: in, cfg: cfg, opened: time.Now(), patience: patience, requests: make(chan chan struct{}, 1)}
	w.last.Store(new(readRecord(cfg.File)))
	w.version.Store(new(""))
	w.publish()
	return w
}

// Watch implements adapter.Instance.
func (w *Watcher) Watch(ctx context.Context, report func(adapter.Status)) error {
	return w.Instance.Watch(ctx, func(status adapter.Status) {
		up := hasWeights(status)
		relabeled := false
		if up {
			version := versionOf(status.Model)
			relabeled = *w.version.Swap(&version) != version
		}
		wasUp := w.up.Swap(up)

		// A process that is known tells of a restart, even of one between two health checks.
		mayBeNew := !wasUp
		if known := w.last.Load().Process; up && known != (processID{}) {
			mayBeNew = !known.isRunning()
		}
		if up && mayBeNew {
			w.awaitIdentity(ctx)
		} else if relabeled {
			w.request()
		}
		report(status)
	})
}

func versionOf(model *pb.ModelRef) string {
	if model.GetVersion() == "" {
		return ""
	}
	return input.Clean(model.GetName()+":"+model.GetVersion(), maxName)
}

func hasWeights(status adapter.Status) bool {
	hasModel := status.State == pb.InstanceState_INSTANCE_STATE_READY ||
		status.State == pb.InstanceState_INSTANCE_STATE_WARM
	return hasModel && !status.Stopped
}

// request has Run identify the server, and returns a channel that is then closed. It returns nil while an
// earlier request is pending, as on a disk that hangs.
func (w *Watcher) request() <-chan struct{} {
	done := make(chan struct{})
	select {
	case w.requests <- done:
		return done
	default:
		return nil
	}
}

func (w *Watcher) awaitIdentity(ctx context.Context) {
	done := w.request()
	if done == nil {
		return
	}
	select {
	case <-done:
	case <-time.After(w.patience):
	case <-ctx.Done():
	}
}

// Run identifies the server until ctx ends.
func (w *Watcher) Run(ctx context.Context) error {
	ticker := time.NewTicker(interval)
	defer ticker.Stop()
	starts := time.NewTicker(sightingInterval)
	defer starts.Stop()
	for {
		select {
		case <-starts.C:
			w.noteStart()
		case <-ctx.Done():
			return nil
		case done := <-w.requests:
			const mayBeNew = true
			w.identify(ctx, mayBeNew)
			close(done)
		case <-ticker.C:
			if w.up.Load() {
				const mayBeNew = false
				w.identify(ctx, mayBeNew)
			}
			w.publish() // an edit may have ended
		}
	}
}
