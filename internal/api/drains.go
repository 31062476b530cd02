// SPDX-License-Identifier: Apache-2.0

package api

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/hastate/hastate/internal/peerpb"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// peerPatience is how long an answer about the cluster waits for what another node knows that seems
// to be there.
const peerPatience = 250 * time.Millisecond

// fewMembers is the most members of a small cluster. It is more than nine voters and the five
// replicas that greet each other.
const fewMembers = 16

// patienceFor is peerPatience for a question to many members. A replica of a large cluster has no
// connections to the other replicas, so it needs time for a TLS handshake with each.
func patienceFor(members []*pb.Member) time.Duration {
	const perMember = 5 * time.Millisecond
	// Metrics wait for a second.
	return min(peerPatience+time.Duration(max(0, len(members)-fewMembers))*perMember, 3*peerPatience)
}

// drains asks all nodes that can be reached what only they know: which of their primaries drain,
// which drains were taken back, and what is wrong with them. silent are those that have not
// answered before ctx ends.
func (s *Services) drains(
	ctx context.Context,
	members []*pb.Member,
	req *peerpb.DrainsRequest,
) (all *peerpb.DrainsResponse, byNode map[string]*peerpb.DrainsResponse, silent []string) {
	others := slices.DeleteFunc(slices.Clone(members), func(m *pb.Member) bool {
		// A node whose storage is down is unreachable for Raft, but still in contact, and can say
		// why.
		contact := time.Duration(m.GetLastContactMs()) * time.Millisecond
		return m.GetNodeId() == s.cfg.NodeID || !m.GetReachable() && contact > s.cfg.Profile.Lease
	})
	answers := make([]*peerpb.DrainsResponse, len(others))
	var asking sync.WaitGroup
	for i, m := range others {
		asking.Go(func() { answers[i] = s.drainsOf(ctx, m.GetNodeId(), req) })
	}
	asking.Wait()
	all = s.ownReport(req.GetEventsOfGroup(), req.GetWithOutput())
	byNode = map[string]*peerpb.DrainsResponse{}
	configured := map[string]bool{}
	maps.Copy(configured, all.GetBackupsConfigured())
	all.BackupsConfigured = configured
	for i, resp := range answers {
		maps.Copy(configured, resp.GetBackupsConfigured())
		if resp == nil && !others[i].GetReachable() {
			continue
		}
		if resp == nil {
			silent = append(silent, others[i].GetNodeId())
		}
		byNode[others[i].GetNodeId()] = resp
		all.Drains = append(all.Drains, resp.GetDrains()...)
		all.Cancelled = append(all.Cancelled, resp.GetCancelled()...)
		all.SpareMoves = append(all.SpareMoves, resp.GetSpareMoves()...)
		all.Uptimes = append(all.Uptimes, resp.GetUptimes()...)
		all.ServerEvents = append(all.ServerEvents, resp.GetServerEvents()...)
		for _, warning := range resp.GetWarnings() {
			if !slices.Contains(all.GetWarnings(), warning) { // each gate of a pool may have the same
				all.Warnings = append(all.Warnings, warning)
			}
		}
		all.ResumeSupport = append(all.ResumeSupport, resp.GetResumeSupport()...)
	}
	slices.SortFunc(all.GetDrains(), func(a, b *pb.Drain) int { return cmp.Compare(a.GetGroup(), b.GetGroup()) })
	slices.SortFunc(all.GetResumeSupport(), func(a, b *pb.ResumeSupport) int {
		return cmp.Or(cmp.Compare(a.GetGroup(), b.GetGroup()), cmp.Compare(a.GetNodeId(), b.GetNodeId()))
	})
	return all, byNode, silent
}

// drainsOf asks one node, nil if it does not answer.
func (s *Services) drainsOf(ctx context.Context, node string, req *peerpb.DrainsRequest) *peerpb.DrainsResponse {
	conn, err := s.cfg.Peers.Conn(raft.ServerID(node))
	if err != nil {
		return nil
	}
	resp, err := peerpb.NewPeerServiceClient(conn).Drains(ctx, req)
	if err != nil {
		return nil
	}
	return resp
}

// cancelled are the switchovers of a group that were cancelled, newest first, as far as the nodes
// remember them.
func cancelled(group string, known *peerpb.DrainsResponse) []*pb.Transition {
	all := slices.DeleteFunc(known.GetCancelled(), func(t *pb.Transition) bool { return t.GetGroup() != group })
	slices.SortStableFunc(all, func(a, b *pb.Transition) int {
		return cmp.Or(cmp.Compare(b.GetEpoch(), a.GetEpoch()), cmp.Compare(b.GetEndedUnixMs(), a.GetEndedUnixMs()))
	})
	return all
}
