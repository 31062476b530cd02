// SPDX-License-Identifier: Apache-2.0

package child

import (
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/hastate/hastate/internal/engine/adapter"
	"github.com/hastate/hastate/internal/status/condition"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// maxRestart is for how long a restart keeps requests waiting. It is the timeout of OpenAI's and
// Anthropic's SDKs.
const maxRestart = 10 * time.Minute

// start is how the newest life gets up. All watches share it: one that begins late must not take
// its server for new.
type start struct {
	mu sync.Mutex // guards all below
	// life is the newest that was seen to run, since then.
	life  uint64
	since time.Time
	// up: it has answered that it runs, with a model or without.
	up bool
}

// lasts is for how long a life has been starting; 0 if it is up, or does not run.
func (b *start) lasts(s State, seen pb.InstanceState) time.Duration {
	b.mu.Lock()
	defer b.mu.Unlock()
	if s.Phase != Running || s.Life < b.life {
		return 0
	}
	if s.Life > b.life {
		b.life = s.Life
		b.since = time.Now()
		b.up = false
	}
	switch seen {
	case pb.InstanceState_INSTANCE_STATE_READY, pb.InstanceState_INSTANCE_STATE_WARM,
		pb.InstanceState_INSTANCE_STATE_LIVE, pb.InstanceState_INSTANCE_STATE_DRAINING:
		b.up = true
	}
	if b.up {
		return 0
	}
	return time.Since(b.since)
}

func (b *start) isUp(life uint64) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.life == life && b.up
}

// awaitStart says for how long the server has been starting, and ends one that takes longer than it
// may: its process is there, and it may wait for ever for a download or a device.
func (a *attached) awaitStart(s State, now adapter.Status) adapter.Status {
	lasts := a.start.lasts(s, now.State)
	limit := a.child.cfg.StartTimeout
	up := s.Phase == Running && a.start.isUp(s.Life)
	failed := now.State == pb.InstanceState_INSTANCE_STATE_DOWN || now.State == pb.InstanceState_INSTANCE_STATE_FAILED
	a.child.noteHealth(s.Life, up, now.Reason)
	a.child.noteAnswers(now)
	a.child.failing.Store(up && failed)
	if limit > 0 && lasts > limit {
		a.child.crashed(s.Life, fmt.Sprintf("the model server was not ready within %v: %s", limit, now.Reason))
	}
	restarting := lasts > 0 && lasts < maxRestart && a.child.lastStartSucceeded()
	if restarting && now.Code != condition.WarmingUp {
		now.Code = condition.Restarting
	}
	now.Reason = describeStart(now.Reason, lasts, restarting)
	return now
}

// describeStart adds to a server's reason that it is starting. It gives only whole minutes, because
// each new text is written to the cluster's log.
func describeStart(reason string, lasts time.Duration, restarting bool) string {
	if !restarting && lasts < time.Minute {
		return reason
	}
	activity := "starting"
	if restarting {
		activity = "restarting"
	}
	if lasts >= time.Minute {
		activity += fmt.Sprintf(" for %d min", int(lasts.Minutes()))
	}
	return strings.TrimSuffix(activity+": "+reason, ": ")
}
