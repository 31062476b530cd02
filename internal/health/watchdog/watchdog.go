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
// has ended its lease. Otherwise it becomes a standby, and its Watchdog decides.
func KillsPrimary(status instance.Status) bool {
	return status.State == pb.InstanceState_INSTANCE_STATE_FAILED ||
		status.State == pb.InstanceState_INSTANCE_STATE_DOWN
}

// Watchdog decides about one process of a server while that is a standby. It is not safe for
// concurrent use.
type Watchdog struct {
	// Patience is how long the server may be down.
	Patience time.Duration

	// worked is set once the process has been READY. Until then it may only be slow to start.
	worked bool
	// role is the one that it had when it last responded.
	role pb.Role
	// downSince is when it stopped responding, or zero.
	downSince time.Time
}

// New returns the watchdog for a process of the server that cfg describes.
func New(instance.Config) Watchdog { return Watchdog{Patience: minPatience} }

// Check returns why the process must be killed now, or "". loading is set while the node has the
// server load a model, during which it need not respond.
func (w *Watchdog) Check(now time.Time, status instance.Status, loading bool) string {
	if status.State != pb.InstanceState_INSTANCE_STATE_DOWN {
		w.role = status.Role
	}
	if status.State == pb.InstanceState_INSTANCE_STATE_READY {
		w.worked = true
	}

	// A server that responds, if only to say that it is not ready, does not hang. vLLM can close
	// its port and never exit.
	down := status.Silent > 0 || status.Cause == string(verdict.CauseRefused)
	if !down || loading {
		w.downSince = time.Time{}
	} else if w.downSince.IsZero() {
		w.downSince = now
	}

	switch {
	case !w.worked || w.role != pb.Role_ROLE_STANDBY:
		return ""
	case status.State == pb.InstanceState_INSTANCE_STATE_FAILED:
		return "the model server failed as a standby: " + status.Reason
	case !w.downSince.IsZero() && now.Sub(w.downSince) > w.Patience:
		return "the model server was down as a standby for " + w.Patience.String() + ": " + status.Reason
	}
	return ""
}
