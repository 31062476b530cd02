// SPDX-License-Identifier: Apache-2.0

package recovery

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/raft"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/storage/datadir"
	pb "github.com/hastate/hastate/proto/hastate/v1"
	"github.com/hastate/hastate/transport"
)

// termMargin keeps a new generation above the term of any request that is still in flight.
const termMargin = 1000

// demoteTimeout bounds the last step of a recovery, during which the cluster already serves.
const demoteTimeout = 30 * time.Second

// call makes one request over a connection of its own.
func call[Req, Resp any](
	ctx context.Context,
	n *Node,
	address string,
	method func(pb.SurvivorServiceClient, context.Context, Req, ...grpc.CallOption) (*Resp, error),
	req Req,
	opts ...grpc.CallOption,
) (*Resp, error) {
	conn, err := n.Peers.Dial(address)
	if err != nil {
		return nil, err
	}
	defer func() { _ = conn.Close() }()
	return method(pb.NewSurvivorServiceClient(conn), ctx, req, opts...)
}

// callSurvivor is call for a request that only the inspected node may act on.
func callSurvivor[Req, Resp any](ctx context.Context, n *Node, to answer,
	method func(pb.SurvivorServiceClient, context.Context, Req, ...grpc.CallOption) (*Resp, error), req Req,
) (*Resp, error) {
	ctx = transport.Outgoing(
		ctx,
		to.GetClusterId(),
		raft.ServerID(n.Peers.Introduce().GetNodeId()),
		raft.ServerID(to.id()),
	)
	return call(ctx, n, to.address, method, req)
}

// interrupted describes a recovery that failed at one node after others may have changed.
func interrupted(at string, cause error, prepared []string) error {
	return &hastate.OutcomeUnknownError{Reason: fmt.Sprintf(
		"the recovery was interrupted at node %s (%s); until it is finished, "+
			"the survivors it has reached (%s) may serve nothing and refuse the old members: "+
			"it is safe to run it again",
		at, status.Convert(cause).Message(), strings.Join(prepared, ", "))}
}

// PlanRecovery implements RecoveryService.
func (n *Node) PlanRecovery(ctx context.Context, _ *pb.PlanRecoveryRequest) (*pb.PlanRecoveryResponse, error) {
	p, err := n.plan(ctx)
	if err != nil {
		return nil, err
	}
	if p.GetRefusal() == "" {
		p.Warnings = n.backupWarnings(ctx, p)
	}
	return &pb.PlanRecoveryResponse{Plan: p.RecoveryPlan}, nil
}

// plan inspects this node, its members, their members and so on.
func (n *Node) plan(ctx context.Context) (*plan, error) {
	me := n.Peers.Introduce()
	if me.GetClusterId() == "" {
		return nil, fmt.Errorf("%w: node %s is in no cluster: ask a surviving member",
			hastate.ErrPrecondition, me.GetNodeId())
	}
	var answers []answer
	var silent []string
	asked := map[string]bool{"": true, me.GetAddress(): true}
	next := []string{me.GetAddress()}
	for len(next) > 0 {
		wave := n.inspectAll(ctx, next, nil)
		answers = append(answers, wave...)
		next = nil
		for _, a := range wave {
			if a.err != nil {
				silent = append(silent, a.address)
			}
			for _, m := range a.GetMembers() {
				if a.GetClusterId() == me.GetClusterId() &&
					!asked[m.GetAddress()] &&
					len(asked) < datadir.MaxAddresses {
					asked[m.GetAddress()] = true
					next = append(next, m.GetAddress())
				}
			}
		}
	}
	p := makePlan(me.GetClusterId(), answers)
	if p.GetRefusal() == "" && len(silent) > 0 {
		n.confirmSilence(ctx, p, silent)
	}
	return p, ctx.Err() // no node is lost because the caller ran out of time
}

// confirmSilence refuses the plan if any survivor reaches a member that this node does not.
func (n *Node) confirmSilence(ctx context.Context, p *plan, silent []string) {
	var addresses []string
	for _, id := range survivorIDs(p.RecoveryPlan) {
		addresses = append(addresses, p.answers[id].address)
	}
	for _, a := range n.inspectAll(ctx, addresses, silent) {
		if a.err != nil {
			p.refuse("the node at %s has stopped responding: try again", a.address)
		} else if len(a.GetReached()) > 0 {
			p.refuse("node %s reaches a member at %s, which node %s does not: fix the network or stop that member",
				a.id(), strings.Join(a.GetReached(), ", "), n.Peers.Introduce().GetNodeId())
		}
	}
}

// Recover implements RecoveryService.
func (n *Node) Recover(ctx context.Context, req *pb.RecoverRequest) (*pb.RecoverResponse, error) {
	p, err := n.plan(ctx)
	if err != nil {
		return nil, err
	}
	ids := survivorIDs(p.RecoveryPlan)
	if !slices.Equal(ids, slices.Sorted(slices.Values(req.GetSurvivors()))) {
		p.refuse("the survivors are now %s, not those that were confirmed: run the command again",
			strings.Join(ids, ", "))
	}
	if p.GetRefusal() != "" {
		return nil, fmt.Errorf("%w: %s", hastate.ErrPrecondition, p.GetRefusal())
	}
	// The clock orders recoveries that know nothing of each other.
	generation := uint64(max(0, time.Now().Unix()))
	for _, a := range p.answers {
		generation = max(generation, max(a.GetTerm(), a.GetGeneration(), a.GetRecovered())+termMargin)
	}
	var prepared []string
	// The newest comes first: if an earlier attempt is just finishing there, nothing else changes.
	for i, s := range p.GetSurvivors() {
		a := p.answers[s.GetNodeId()]
		resp, err := callSurvivor(ctx, n, a, pb.SurvivorServiceClient.Prepare,
			&pb.PrepareRequest{Generation: generation, IfGeneration: a.GetGeneration(), IfLastTerm: s.GetLastTerm()})
		prepared = append(prepared, a.id())
		if i == 0 && status.Code(err) == codes.FailedPrecondition {
			return nil, fmt.Errorf("%w: node %s refused the recovery: %s: it is safe to run it again",
				hastate.ErrPrecondition, a.id(), status.Convert(err).Message())
		}
		if err != nil {
			return nil, interrupted(a.id(), err, prepared)
		}
		p.Survivors[i] = resp.GetNode()
		p.Survivors[i].Voter = s.GetVoter()
	}
	sortByLog(p.GetSurvivors()) // only now can the logs no longer change
	newest := p.answers[p.GetSurvivors()[0].GetNodeId()]
	_, err = callSurvivor(ctx, n, newest, pb.SurvivorServiceClient.Lead, &pb.LeadRequest{
		Generation: generation,
		Survivors:  ids,
		Voters:     p.GetVoters(),
	})
	if err != nil {
		return nil, interrupted(newest.id(), err, prepared)
	}
	if err := n.awaitVoters(ctx, newest.address, p.GetVoters()); err != nil {
		return nil, &hastate.OutcomeUnknownError{
			Reason: "the recovery is stored, but not all survivors are voters under a leader yet: " +
				"see 'hactl status': " +
				err.Error(),
		}
	}
	if !slices.Contains(p.GetVoters(), newest.id()) {
		if err := n.demote(ctx, newest); err != nil {
			return nil, &hastate.OutcomeUnknownError{Reason: fmt.Sprintf(
				"the cluster has recovered, but %s still has a vote: run 'hactl member demote %[1]s': %v",
				newest.id(), err)}
		}
	}
	p.Recovered = true
	return &pb.RecoverResponse{Plan: p.RecoveryPlan}, nil
}

// demote takes the vote from a survivor that needed it only to pass on its log.
func (n *Node) demote(ctx context.Context, survivor answer) error {
	ctx, cancel := context.WithTimeout(ctx, demoteTimeout)
	defer cancel()
	conn, err := n.Peers.Dial(survivor.address)
	if err != nil {
		return err
	}
	defer func() { _ = conn.Close() }()
	for {
		// It first hands over its leadership, during which the call can fail.
		_, err := pb.NewClusterServiceClient(conn).DemoteMember(ctx, &pb.DemoteMemberRequest{NodeId: survivor.id()})
		if err == nil || retry.Sleep(ctx, 5*pollInterval) != nil {
			return err
		}
	}
}

// awaitVoters waits until the node at address knows a leader and has all the voters.
func (n *Node) awaitVoters(ctx context.Context, address string, voters []string) error {
	for {
		a := n.inspectAll(ctx, []string{address}, nil)[0]
		missing := slices.DeleteFunc(slices.Clone(voters), func(id string) bool {
			return slices.ContainsFunc(a.GetMembers(), func(m *pb.InspectResponse_Member) bool {
				return m.GetNodeId() == id && m.GetVoter()
			})
		})
		if len(missing) == 0 && a.GetLeaderId() != "" {
			return nil
		}
		if err := retry.Sleep(ctx, 5*pollInterval); err != nil {
			return errors.Join(err, a.err)
		}
	}
}
