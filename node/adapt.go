// SPDX-License-Identifier: Apache-2.0

package node

import (
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/hashicorp/raft"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/api"
	"github.com/hastate/hastate/internal/peerpb"
	"github.com/hastate/hastate/internal/primary/holder"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// entries gives what was proposed to Raft, past the fault of a test.
type entries struct {
	*raft.Raft
	before func(entry []byte)
}

// Apply implements propose.Applier.
func (e entries) Apply(entry []byte, timeout time.Duration) raft.ApplyFuture {
	if e.before != nil {
		e.before(entry)
	}
	return e.Raft.Apply(entry, timeout)
}

// holders finds the lease holders beside this node for PeerService.
type holders struct{ n *Node }

// For returns the holder of a group.
func (h holders) For(group string) (api.Holder, bool) {
	group = cmp.Or(group, hastate.DefaultGroup)
	found, ok := h.n.holders[group]
	return peerHolder{n: h.n, h: found}, ok
}

// Drains is how the instances of this node drain, and what was taken back of that.
func (h holders) Drains() *peerpb.DrainsResponse {
	all := &peerpb.DrainsResponse{
		BackupsConfigured: map[string]bool{h.n.cfg.NodeID: h.n.cfg.Backup.To != ""},
		Warnings:          h.n.backups.Warnings(),
	}
	all.Warnings = append(all.Warnings, h.n.certificateWarnings()...)
	if h.n.cfg.Warnings != nil {
		all.Warnings = append(all.Warnings, h.n.cfg.Warnings()...)
	}
	all.Uptimes = h.n.uptimes()
	all.ProblemStarts = h.n.trend.ProblemStarts()
	all.FleetRevision = h.n.cfg.FleetRevision
	if h.n.gate != nil {
		all.Warnings = append(all.Warnings, h.n.gate.Warnings()...)
		all.Warnings = append(all.Warnings, h.n.cfg.Gate.APIKeys.Warnings()...)
		all.Warnings = append(all.Warnings, h.n.exposure.warnings()...)
	}
	for _, support := range h.n.resumeSupport.Range {
		explained, warnings := explainResumeSupport(support.(*pb.ResumeSupport), &h.n.cfg.Gate.Settings)
		all.ResumeSupport = append(all.ResumeSupport, explained)
		all.Warnings = append(all.Warnings, warnings...)
	}
	for _, s := range h.n.spares {
		all.SpareMoves = append(all.SpareMoves, s.Moves()...)
	}
	for _, held := range h.n.holders {
		if d := held.Draining(); d != nil {
			all.Drains = append(all.Drains, d)
		}
		all.Cancelled = append(all.Cancelled, held.Cancelled()...)
	}
	return all
}

// Guarded reports whether the model servers beside this node stop at the end of their leases also
// if this process stands still.
func (n *Node) Guarded() bool {
	for _, h := range n.holders {
		if !h.Status().Guarded {
			return false
		}
	}
	return true
}

// peerHolder gives a holder the form of PeerService.
type peerHolder struct {
	n *Node
	h *holder.Holder
}

func (p peerHolder) Canvass(ctx context.Context, req *peerpb.CanvassRequest) (*peerpb.CanvassResponse, error) {
	r := p.h.Canvass(ctx, req)
	p.n.impairment.Describe(cmp.Or(req.GetGroup(), hastate.DefaultGroup), r)
	p.n.describeForSpares(cmp.Or(req.GetGroup(), hastate.DefaultGroup), req, r)
	p.n.describeMissedChanges(r)
	if since := req.GetCountSince(); since != 0 && p.n.gate != nil {
		t := p.n.gate.Tally(cmp.Or(req.GetGroup(), hastate.DefaultGroup), since)
		r.Requests = t.Requests
		r.Failed = t.Failed
	}
	if !p.n.consensus.Serving() {
		r.Unwilling = true
		r.UnwillingReason = reasonStalled
		r.Reason = reasonStalled
	}
	return r, nil
}

func (p peerHolder) Nominate(ctx context.Context, req *peerpb.NominateRequest) (*peerpb.NominateResponse, error) {
	if !p.n.consensus.Serving() {
		// It could not renew: its proposals wait behind that write, if it leads or
		// led, and it learns of nothing that is committed.
		return &peerpb.NominateResponse{Reason: reasonStalled}, nil
	}
	if p.n.missedChanges().server && !req.GetForce() {
		return &peerpb.NominateResponse{Reason: reasonOldServer}, nil
	}
	return p.h.Nominate(ctx, req), nil
}

func (p peerHolder) Granted(ctx context.Context, req *peerpb.GrantedRequest) (*peerpb.GrantedResponse, error) {
	p.h.Granted(ctx, req.GetGroup())
	return &peerpb.GrantedResponse{}, nil
}

func (p peerHolder) Fence(ctx context.Context, req *peerpb.FenceRequest) (*peerpb.FenceResponse, error) {
	return p.h.Fence(ctx, req), nil
}

func (p peerHolder) CancelDrain(
	ctx context.Context,
	req *peerpb.CancelDrainRequest,
) (*peerpb.CancelDrainResponse, error) {
	return p.h.CancelDrain(ctx, req), nil
}

// Holds reports whether the lease is valid now and the instance serves under it.
func (p peerHolder) Holds() bool {
	_, ok := p.h.Primary()
	return ok
}

// groups carries an operator's orders to the coordinator of this leader.
type groups struct{ n *Node }

var errNotLeading = &hastate.NotLeaderError{}

func (g groups) Switchover(ctx context.Context, group, to, reason string) (*pb.Transition, error) {
	c := g.n.coordinator.Load()
	if c == nil {
		return nil, g.n.notLeader()
	}
	t, err := c.Switchover(ctx, &pb.SwitchoverRequest{Group: group, To: to, Reason: reason})
	return t, g.n.endedBy(err)
}

func (g groups) CancelSwitchover(ctx context.Context, group string) error {
	c := g.n.coordinator.Load()
	if c == nil {
		return g.n.notLeader()
	}
	return g.n.endedBy(c.CancelSwitchover(ctx, group))
}

func (g groups) Failover(ctx context.Context, req *pb.FailoverRequest) (*pb.Transition, error) {
	c := g.n.coordinator.Load()
	if c == nil {
		return nil, g.n.notLeader()
	}
	t, err := c.Failover(ctx, req)
	return t, g.n.endedBy(err)
}

// notLeader says who leads instead.
func (n *Node) notLeader() error {
	address, id := n.Leader()
	if id == n.cfg.NodeID { // elected, but its barrier is not applied yet
		return errNotLeading
	}
	return &hastate.NotLeaderError{LeaderID: id, LeaderAddress: address}
}

// endedBy turns the end of a coordinator in the middle of an order into an
// unknown outcome: part of the order may have been carried out.
func (n *Node) endedBy(err error) error {
	if errors.Is(err, hastate.ErrClosed) {
		return &hastate.OutcomeUnknownError{Reason: "this node lost leadership while the request was in progress"}
	}
	return err
}
