// SPDX-License-Identifier: Apache-2.0

package holder

import (
	"context"
	"time"

	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/internal/engine/adapter"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// Instance is the local model server. Every call except Watch gets a context with a deadline.
type Instance interface {
	Info(ctx context.Context) (Info, error)
	// Watch reports the status at once and on every change. It blocks until ctx ends.
	Watch(ctx context.Context, report func(Status)) error
	// Probe asks the server whether it is READY now. An error says why it is not.
	Probe(ctx context.Context) error
	// Canary has the server do a small unit of work. It also returns nil if there is no way to.
	Canary(ctx context.Context) error
	// Clock returns a reading of the server's own clock, and its age. The age is at most maxAge if
	// such a reading arrives before ctx ends. The reading is 0 if the server exposes no clock. An
	// error means that it is unknown whether it does.
	Clock(ctx context.Context, maxAge time.Duration) (reading uint64, age time.Duration, err error)
	// Load brings a model into memory. It returns ErrPrecondition if the server cannot.
	Load(ctx context.Context, model *pb.ModelRef) error
	// Promote makes the server the primary. It returns the model served, or nil if that is unknown.
	Promote(ctx context.Context, p Promotion) (*pb.ModelRef, error)
	// Demote makes the server a standby. After a success it does no more work under the epoch.
	Demote(ctx context.Context, d Demotion) error
}

// These types of package adapter pass between a holder and its instance.
type (
	// Info is a server's description of itself.
	Info = adapter.Info
	// Status is the state of an instance.
	Status = adapter.Status
	// Promotion is the order to become the primary.
	Promotion = adapter.Promotion
	// Demotion is the order to stop being the primary.
	Demotion = adapter.Demotion
)

// Requests are the client requests that the local gate has forwarded to the instance as the
// primary.
type Requests interface {
	// Running returns their number.
	Running() int
	// Drained waits until there are none, or ctx ends. It is called while the gate admits no more.
	Drained(ctx context.Context) error
	// Cut ends them. It does not wait.
	Cut()
	// Fences reports whether the gate is the instance's fence, so that a healthy instance is never
	// killed.
	Fences() bool
}

// State is the replicated state as this node has applied it.
type State interface {
	Group(name string) (*pb.Group, bool)
	Instances(group string) []*pb.Instance
	Rollout(group string) (*pb.Rollout, bool)
	// History returns transitions of the group, newest first, at most limit.
	History(group string, limit int) []*pb.Transition
	Applied() (index, term uint64)
	// ChangedIn is closed at the next change of the group, of its instances or of its rollout;
	// renewals may be left out. Call it before reading the state, so that no change is missed.
	ChangedIn(group string) <-chan struct{}
}

// Proposer submits a command to the log. An error means that the outcome is unknown, or that
// nothing was done. A Result with a code other than OK is not an error.
type Proposer interface {
	Propose(ctx context.Context, cmd *pb.Command) (*pb.Result, error)
}

// RoleKind is what the gate of this node may do with the instance.
type RoleKind int

const (
	// RoleStandby means that the gate forwards nothing to the instance.
	RoleStandby RoleKind = iota
	// RolePrimary means that the gate forwards requests while Holder.Primary allows it.
	RolePrimary
	// RoleDraining means that the instance finishes its requests, and the gate holds new ones.
	RoleDraining
)

// String returns the role as logs and status spell it.
func (k RoleKind) String() string {
	return [...]string{"STANDBY", "PRIMARY", "DRAINING"}[k]
}

// Role is a RoleKind and the epoch that it is about.
type Role struct {
	Kind  RoleKind
	Epoch uint64
	// Paused is set with RoleStandby while running requests wait for the next grant.
	Paused bool
}

// Snapshot is the holder's published state, for the gate, /primary and status.
type Snapshot struct {
	Group  string
	NodeID string
	// Phase is idle, promoting, serving, draining, fencing, fenced or paused.
	Phase string
	Role  Role
	// Epoch is the one held or last held here, or 0 if there was none.
	Epoch uint64
	// FirstEpoch is the oldest epoch whose requests are still alive, or 0 if none are.
	FirstEpoch uint64
	// Failsafe is set while failsafe renewals keep the lease.
	Failsafe bool
	// ValidUntil is when the lease expires unless it is renewed, or 0 if none is held. It is
	// meaningful only on this host.
	ValidUntil clock.Instant
	// Known is set once the instance has reported a Status.
	Known  bool
	Status Status
	// NeverRan marks a cold standby that has not been READY since the node started.
	NeverRan bool
	// Guarded is set if the instance's work ends with the lease even while this process is stalled.
	// The instance or its keeper times the lease, or the fence is the gate, which stalls too.
	Guarded bool
	// Wanted is the model that the instance should have, or nil if any will do.
	Wanted *pb.ModelRef
	// Lacks is why the instance does not have that model. It is empty unless a load has failed.
	Lacks string
	// Unable is why a primary without a model cannot load it. It is empty if it may be able to.
	Unable string
	// Rollout is the group's newest rollout, or nil if it has had none.
	Rollout *pb.Rollout
	// Stopping is set once the node gives up its lease and takes no more.
	Stopping bool
	// Unclean is set if the instance may still serve under an older epoch. It is no candidate until
	// it has been demoted.
	Unclean bool
	// Unfenced has the cause and the remedy if the instance is no candidate because Demote fails.
	Unfenced string
	// UnwillingUntil is the end of the back-off after failed promotions.
	UnwillingUntil clock.Instant
	// BackoffCause is the failure that started that back-off.
	BackoffCause string
	// PromoteError is the last promotion failure that the instance caused, until a promotion
	// succeeds or the instance restarts.
	PromoteError string
	// Restarts counts how often the instance came back after it was down.
	Restarts int
	// PromisedUntil is until when a grant may arrive that this node has consented to.
	PromisedUntil clock.Instant
	// Reason is why the last lease ended.
	Reason string
	// Ailing is when the trouble began over which the lease is being given up, or 0.
	Ailing clock.Instant
	// Drain is set while the instance drains.
	Drain *Drain
}

// in reports whether the holder is in the given phase.
func (s Snapshot) in(phase phase) bool { return s.Phase == phase.String() }

// isReady reports whether the instance is READY.
func (s Snapshot) isReady() bool { return s.Status.State == pb.InstanceState_INSTANCE_STATE_READY }

// Drain describes an instance that is finishing its work before its lease ends.
type Drain struct {
	// Since is when the drain began.
	Since clock.Instant
	// End is when the requests that still run are cut.
	End clock.Instant
	// To is the node that takes over, or empty if that is not known yet.
	To string
	// Reason is why the instance drains.
	Reason string
}
