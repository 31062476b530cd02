// SPDX-License-Identifier: Apache-2.0

// Package watchdog decides when a node kills a model server that it has started, in order to
// restart it. It is pure: time enters as an argument.
//
// It does not decide about fencing by kill, which is the holder's job and needs no proof.
package watchdog

import (
	"time"

	"github.com/hastate/hastate/instance"
	"github.com/hastate/hastate/instance/verdict"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// minPatience is the least time that a server may be down before it is killed.
const minPatience = 2 * time.Minute

// KillsPrimary reports whether a primary that is fenced at the gate is killed as soon as a status
// has ended its lease. One that is only silent may yet respond, and is left to its Watchdog.
func KillsPrimary(status instance.Status) bool {
	switch status.State {
	case pb.InstanceState_INSTANCE_STATE_FAILED:
		return true
	case pb.InstanceState_INSTANCE_STATE_DOWN:
		return status.Cause != string(verdict.CauseSilent)
	}
	return false
}

// Watchdog decides about one process of a server, unless that serves as the primary. It is not safe
// for concurrent use.
type Watchdog struct {
	// Patience is how long the server may be down.
	Patience time.Duration

	// worked is set once the process has been READY. Until then it may only be slow to start.
	worked bool
	// downSince is when it stopped responding, or zero.
	downSince time.Time
	// loadedAt is when it was last seen loading a model, or zero.
	loadedAt time.Time
}

// New returns the watchdog for a process of the server that cfg describes.
func New(cfg instance.Config) Watchdog {
	return Watchdog{Patience: max(minPatience, cfg.Stall.Prefill)}
}

// Check returns why the process must be killed now, or "". loading is set while the node has the
// server load a model, during which it need not respond.
func (w *Watchdog) Check(now time.Time, status instance.Status, loading bool) string {
	if status.State == pb.InstanceState_INSTANCE_STATE_READY {
		w.worked = true
	}
	if loading {
		w.loadedAt = now
	}

	// A server that responds, if only to say that it is not ready, does not hang. vLLM can close
	// its port and never exit.
	silent := status.State == pb.InstanceState_INSTANCE_STATE_DOWN && status.Silent > 0
	if !silent && status.Cause != string(verdict.CauseRefused) {
		w.downSince = time.Time{}
	} else if w.downSince.IsZero() {
		w.downSince = now.Add(-status.Silent)
	}
	downTooLong := !w.downSince.IsZero() && min(now.Sub(w.downSince), now.Sub(w.loadedAt)) > w.Patience

	switch {
	case !w.worked:
		return ""
	case status.State == pb.InstanceState_INSTANCE_STATE_FAILED && status.Role == pb.Role_ROLE_STANDBY:
		return "the model server failed as a standby: " + status.Reason
	case downTooLong:
		return "the model server was down for " + w.Patience.String() + ": " + status.Reason
	}
	return ""
}
