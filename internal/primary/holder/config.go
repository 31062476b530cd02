// SPDX-License-Identifier: Apache-2.0

package holder

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"time"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/election"
	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/internal/engine/adapter"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// Config is what a Holder needs. A field is required unless its comment says otherwise.
type Config struct {
	NodeID string
	// Group is "default" if empty.
	Group    string
	Instance Instance
	// Standby is what the instance does while another one serves.
	Standby adapter.Standby
	// Suspender is needed unless Standby is hot.
	Suspender adapter.Suspender
	// Spare is set if the instance is on spare GPUs. Package spare then wakes and suspends it: see
	// Join and Rest.
	Spare bool
	// Preload is set if the server loads its configured model only when it is told to.
	Preload bool
	// Address is where the instance's clients reach it.
	Address string
	// Tags may be nil.
	Tags    *pb.InstanceTags
	Profile election.Profile
	// Clock is clock.Boot if nil.
	Clock    clock.Clock
	State    State
	Proposer Proposer
	// Current reports whether State is about as new as the leader's. While it is not, the instance
	// is told to load no model. If Current is nil, the state is always current.
	Current func() bool
	// FeatureLevel returns the cluster's. Nil means the highest.
	FeatureLevel func() uint32
	// Requests may be nil: then only the instance knows what it has to finish.
	Requests Requests
	// Failsafe collects a promise from every voter when renewals do not commit. It may be nil.
	Failsafe func(
		ctx context.Context,
		lease election.Lease,
		deadline clock.Instant,
		paused, resumedAgo time.Duration,
	) error
	// DiskTrouble reports that this node's disk is slow or down. It must not block, and may be nil.
	DiskTrouble func() bool
	// MaxPause is how long running requests wait for the next grant after a lapse. It must be 0
	// unless the gate is the fence.
	MaxPause time.Duration
	// DemoteAborts is set if Demote ends the instance's work. It is then put off while requests are
	// paused.
	DemoteAborts bool
	// NamesModel is set if the instance reports the model that it has. One whose model is not
	// registered, or that reports none, then lacks the wanted one.
	NamesModel bool
	// Moved is set if a former process of this node may have run beside another instance, which
	// cannot be silenced from here.
	Moved bool
	// BareAfter is how long a primary may run without a model until it is told to load it. The
	// default is 30 s.
	BareAfter time.Duration
	// Logger may be nil.
	Logger *slog.Logger
	// Kill is the fence of last resort, and may be nil. If it succeeds, the process is certainly
	// gone.
	Kill func(ctx context.Context, reason string) error
	// OnRole is called with each role before anything is done under it. It must not block, and may
	// be nil.
	OnRole func(Role)
	// OnLease is called for the start of a lease and each renewal, before anything is done under
	// them. It is called for the end once the role is taken back and the instance is silent, before
	// anything else learns of that. It must not block, and may be nil.
	OnLease func(LeaseChange)
}

func (c *Config) setDefaults() {
	c.Group = cmp.Or(c.Group, hastate.DefaultGroup)
	if c.Clock == nil {
		c.Clock = clock.Boot{}
	}
	c.Logger = cmp.Or(c.Logger, slog.New(slog.DiscardHandler))
	c.BareAfter = cmp.Or(c.BareAfter, defaultBareAfter)
	if c.OnRole == nil {
		c.OnRole = func(Role) {}
	}
	if c.OnLease == nil {
		c.OnLease = func(LeaseChange) {}
	}
}

func (c *Config) validate() error {
	switch {
	case c.NodeID == "" || len(c.NodeID) > hastate.MaxNameBytes:
		return fmt.Errorf("%w: node id %q must have 1 to %d bytes", hastate.ErrInvalid, c.NodeID, hastate.MaxNameBytes)
	case len(c.Group) > hastate.MaxNameBytes:
		return fmt.Errorf("%w: group %q must have at most %d bytes", hastate.ErrInvalid, c.Group, hastate.MaxNameBytes)
	case len(c.Address) > hastate.MaxURIBytes:
		return fmt.Errorf("%w: address of the instance must have at most %d bytes",
			hastate.ErrInvalid, hastate.MaxURIBytes)
	case c.Instance == nil || c.State == nil || c.Proposer == nil:
		return fmt.Errorf("%w: a holder needs an instance, the state and a proposer", hastate.ErrInvalid)
	case c.Standby.Suspends() && c.Suspender == nil:
		return fmt.Errorf("%w: standby mode %s needs an instance that implements instance.Suspender",
			hastate.ErrInvalid, c.Standby)
	}
	if err := c.Profile.Validate(); err != nil {
		return fmt.Errorf("%w: profile %q: %w", hastate.ErrInvalid, c.Profile.Name, err)
	}
	return nil
}
