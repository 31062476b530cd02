// SPDX-License-Identifier: Apache-2.0

package holder

import (
	"context"
	"time"

	"github.com/hastate/hastate/instance"
	"github.com/hastate/hastate/internal/base/clock"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// Instance is the model server beside this node. Every call is given a context
// with a deadline, but for Watch.
type Instance interface {
	Info(ctx context.Context) (Info, error)
	// Watch blocks until ctx ends; it reports at once and on every change.
	Watch(ctx context.Context, report func(Status)) error
	// Probe asks the server whether it is READY now. An error says why it is not.
	Probe(ctx context.Context) error
	// Canary has the server do a small unit of work; nil also if it can be asked for none.
	Canary(ctx context.Context) error
	// Clock is a reading of the server's own clock and its age, at most maxAge if that
	// can be had before ctx ends; 0 if the server shows none. An error: it could not be
	// asked whether it shows one.
	Clock(ctx context.Context, maxAge time.Duration) (reading uint64, age time.Duration, err error)
	// Load brings a model into memory. ErrPrecondition if the server cannot.
	Load(ctx context.Context, model *pb.ModelRef) error
	// Promote returns what is served, nil if the server does not say.
	Promote(ctx context.Context, p Promotion) (*pb.ModelRef, error)
	// Demote: after a success the server does no more work under the epoch.
	Demote(ctx context.Context, d Demotion) error
}

// What passes between a holder and its instance is the instance package's.
type (
	// Info is what a server says of itself.
	Info = instance.Info
	// Status is how an instance stands.
	Status = instance.Status
	// Promotion is the order to become the primary.
	Promotion = instance.Promotion
	// Demotion is the order to stop being the primary.
	Demotion = instance.Demotion
)

// Requests are those of clients that the instance has got as the primary through the gate beside
// it.
type Requests interface {
	// Running is how many there are.
	Running() int
	// Drained waits until there are none, or ctx ends. It is for the time in which the gate admits
	// no new ones.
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
	// renewals may be left out. It is to be got before looking.
	ChangedIn(group string) <-chan struct{}
}

// Proposer brings a command to the log. An error says that the outcome is
// unknown or that nothing was done; a Result with another code than OK is no
// error.
type Proposer interface {
	Propose(ctx context.Context, cmd *pb.Command) (*pb.Result, error)
}

// RoleKind is what the gate of this node may do with the instance.
type RoleKind int

const (
	// RoleStandby: forward nothing to it.
	RoleStandby RoleKind = iota
	// RolePrimary: forward, as long as Primary says so.
	RolePrimary
	// RoleDraining: it finishes what it has, new requests are held.
	RoleDraining
)

// String is for logs and for people.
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

// Snapshot is what is known of the holder, for /primary and for people.
type Snapshot struct {
	Group  string
	NodeID string
	// Phase is idle, promoting, serving, draining, fencing or fenced.
	Phase string
	Role  Role
	// Epoch is the one held or last held here, 0 if none.
	Epoch uint64
	// FirstEpoch is the oldest epoch whose requests are still alive, or 0 if none are.
	FirstEpoch uint64
	// Failsafe is set while failsafe renewals keep the lease.
	Failsafe bool
	// ValidUntil is the end of the lease if nothing is renewed; 0 if none is
	// held. It can be compared on this machine only.
	ValidUntil clock.Instant
	// Known: the instance has reported a status.
	Known  bool
	Status Status
	// NeverRan marks a cold standby that has not been READY since the node started.
	NeverRan bool
	// Guarded: the instance's work ends with the lease also if this process stands still: it counts
	// the lease itself, or a keeper does, or it is fenced by the gate, which stands still too.
	Guarded bool
	// Wanted is the model that the instance should have, nil if any will do.
	Wanted *pb.ModelRef
	// Lacks is why it does not have that, empty if it has or if that is under way.
	Lacks string
	// Unable is why an instance that is the primary and has no model cannot load it, empty if it
	// may.
	Unable string
	// Rollout is the newest of the group, nil if it had none.
	Rollout *pb.Rollout
	// Stopping: the node gives up leases and takes no more.
	Stopping bool
	// Unclean: the instance may still serve under an older epoch; it is being
	// demoted and is no candidate until that is done.
	Unclean bool
	// Unfenced is the cause and the remedy if Demote has failed, so that it is no candidate; else
	// empty.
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
	// PromisedUntil is until when a grant may come that this node has consented to.
	PromisedUntil clock.Instant
	// Reason is why the last lease ended, for people.
	Reason string
	// Ailing is since when the instance has been in the trouble over which the lease is given up, 0
	// if it is not.
	Ailing clock.Instant
	// Drain is set while the instance drains.
	Drain *Drain
}

// Drain is how an instance finishes its work under a lease that is to end.
type Drain struct {
	// Since is when it began, End when what still runs is cut.
	Since, End clock.Instant
	// To is who takes over, empty if that is not known yet; Reason is for people.
	To, Reason string
}
