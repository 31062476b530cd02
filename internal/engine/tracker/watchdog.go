// SPDX-License-Identifier: Apache-2.0

package tracker

import (
	"cmp"
	"time"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// minPatience is the least time that a server may be down before it is killed.
const minPatience = 2 * time.Minute

// ExitTime is how long a server may take to exit after a kill, or after it has closed its port.
// Freeing much memory takes seconds.
const ExitTime = time.Minute

// ReasonDoesNotExit is the reason of a server that has taken longer.
const ReasonDoesNotExit = "the model server was killed, but does not exit: reset its GPU, or reboot the host"

// DoesNotExit reports whether a process should be gone by now. killedAt is zero if it was not killed.
func DoesNotExit(killedAt, now time.Time) bool {
	return !killedAt.IsZero() && now.Sub(killedAt) >= ExitTime
}

// Status is what the watchdog needs of an adapter.Status. It applies to all kinds of server, also to
// those that report their own health.
type Status struct {
	State  pb.InstanceState
	Role   pb.Role
	Cause  string
	Reason string
	Silent time.Duration
}

// KillsPrimary reports whether a primary that is fenced at the gate is killed as soon as a status
// has ended its lease. One that is only silent may yet respond, and is left to its Watchdog.
func KillsPrimary(state pb.InstanceState, cause string) bool {
	down := state == pb.InstanceState_INSTANCE_STATE_DOWN
	return state == pb.InstanceState_INSTANCE_STATE_FAILED || (down && cause != CauseSilent)
}

// Watchdog decides when a node kills a process that it has started, unless that serves as the primary.
// It is not safe for concurrent use.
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

// NewWatchdog returns the watchdog for a process. prefill is the user's stall.prefill, or 0.
func NewWatchdog(prefill time.Duration) Watchdog {
	return Watchdog{Patience: max(minPatience, cmp.Or(prefill, WorkTime))}
}

// Check returns why the process must be killed now, or "". loading is set while the node has the
// server load a model, during which it need not respond.
func (w *Watchdog) Check(now time.Time, status Status, loading bool) string {
	if status.State == pb.InstanceState_INSTANCE_STATE_READY {
		w.worked = true
	}
	if loading {
		w.loadedAt = now
	}

	// A server that responds, if only to say that it is not ready, does not hang.
	silent := status.State == pb.InstanceState_INSTANCE_STATE_DOWN && status.Silent > 0
	if !silent && status.Cause != CauseRefused {
		w.downSince = time.Time{}
	} else if w.downSince.IsZero() {
		w.downSince = now.Add(-status.Silent)
	}

	// No long prompt explains a closed port. vLLM can close it after a crash, and never exit.
	patience := w.Patience
	if status.Cause == CauseRefused {
		patience = min(patience, ExitTime)
	}
	downTooLong := !w.downSince.IsZero() && min(now.Sub(w.downSince), now.Sub(w.loadedAt)) > patience

	switch {
	case !w.worked:
		return ""
	case status.State == pb.InstanceState_INSTANCE_STATE_FAILED && status.Role == pb.Role_ROLE_STANDBY:
		return "the model server failed as a standby: " + status.Reason
	case downTooLong:
		return "the model server was down for " + patience.String() + ": " + status.Reason
	}
	return ""
}
