// SPDX-License-Identifier: Apache-2.0

// Package trend keeps the cluster's last hours in the memory of each voter: the groups' traffic,
// lost servers, and the start of each problem. Nothing of it is in the log, so it works without a
// quorum.
package trend

import (
	"cmp"
	"maps"
	"slices"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/hastate/hastate/internal/engine/serverlog"
	"github.com/hastate/hastate/internal/observe/describe"
	"github.com/hastate/hastate/internal/status/problem"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

const (
	// Interval is the time between two samples.
	Interval = 15 * time.Second
	// Kept is how far back the samples go.
	Kept = 6 * time.Hour

	maxSamples = int(Kept / Interval)
	// maxGroups is a full cell with one server for each group. A group takes about 200 KB.
	maxGroups = 128
)

// The reasons for a lost server. A voter that sees no quorum may be the one that is cut off.
const (
	lostAlone      = "its node does not respond"
	lostWithQuorum = "its node does not respond, and the quorum is lost"
)

// Record is what one voter remembers. Its zero value is empty, and it is safe for concurrent use.
type Record struct {
	mu sync.Mutex
	// groups and problemStarts are replaced as a whole, and their contents never change.
	groups        map[string]*pb.GetTrendResponse
	problemStarts map[string]int64
	// responding is the number of members that responded for the last status.
	responding uint32
}

// Group returns the record of a group, or nil. The caller must not change it.
func (r *Record) Group(name string) *pb.GetTrendResponse {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.groups[name]
}

// ProblemStarts returns when the current problems began, in Unix milliseconds by problem.Cluster.ID.
func (r *Record) ProblemStarts() map[string]int64 {
	r.mu.Lock()
	defer r.mu.Unlock()
	return maps.Clone(r.problemStarts)
}

// add records a status, and forgets the groups and problems that it no longer has. inherit returns
// the past of a group that is new to this record, or nil.
func (r *Record) add(st *pb.StatusResponse, now time.Time, inherit func(group string) *pb.GetTrendResponse) {
	// The requests of the gates that reported to a member which has just been lost are missing, until
	// those gates have found another.
	responding := countResponding(st)
	r.mu.Lock()
	isComplete := responding >= r.responding
	r.responding = responding
	r.mu.Unlock()
	reason := lostWithQuorum
	if st.GetLeaderId() != "" && 2*st.GetQuorum().GetReachable() > st.GetQuorum().GetVoters() {
		reason = lostAlone
	}

	groups := map[string]*pb.GetTrendResponse{}
	for _, g := range st.GetGroups()[:min(len(st.GetGroups()), maxGroups)] {
		past := r.Group(g.GetName())
		if past == nil {
			past = inherit(g.GetName())
		}
		pool := describe.NewPool(g, st)
		samples := past.GetSamples()
		if isComplete {
			sample := sampleOf(g, pool, st, now)
			sample.Responding = responding
			samples = append(slices.Clone(samples), sample)
		}
		groups[g.GetName()] = bounded(samples, updateLost(past.GetLostServers(), pool, reason, now))
	}

	// The status has the earliest start that any voter knows, this one included.
	starts := map[string]int64{}
	cluster := problem.In(st)
	for _, cause := range st.GetProblemDetails() {
		for _, p := range append([]*pb.Problem{cause}, cause.GetRelated()...) {
			id := cluster.ID(problem.FromProto(p))
			starts[id] = cmp.Or(starts[id], p.GetSinceUnixMs(), now.UnixMilli())
		}
	}

	r.mu.Lock()
	defer r.mu.Unlock()
	r.groups = groups
	r.problemStarts = starts
}

func (r *Record) clear() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.groups = nil
	r.problemStarts = nil
}

// countResponding counts the members that are reachable, and have reported their gate if they have one.
func countResponding(st *pb.StatusResponse) (count uint32) {
	for _, m := range st.GetMembers() {
		isMissing := func(g *pb.GateStatus) bool { return g.GetNodeId() == m.GetNodeId() && g.GetTraffic() == nil }
		if m.GetReachable() && !slices.ContainsFunc(st.GetGates(), isMissing) {
			count++
		}
	}
	return count
}

func sampleOf(g *pb.Group, pool describe.Pool, st *pb.StatusResponse, now time.Time) *pb.TrendSample {
	sample := &pb.TrendSample{
		UnixMs:  now.UnixMilli(),
		Epoch:   g.GetEpoch(),
		Queued:  pool.Queued,
		Serving: uint64(max(0, pool.Serving)),
	}
	var timed, firstTokens uint64
	for _, gate := range describe.Traffic(st) {
		traffic := gate.GetByGroup()[g.GetName()]
		served := traffic.GetRequests().GetServed()
		sample.Served += describe.ServedInGroup(gate, g.GetName())
		sample.Failed += traffic.GetRequests().GetFailed() + traffic.GetRequests().GetServerErrors()
		sample.Refused += traffic.GetRefused()
		sample.Abandoned += traffic.GetAbandoned()
		if traffic.GetFirstTokenMs() > 0 {
			timed += served
			firstTokens += served * traffic.GetFirstTokenMs()
		}
	}
	sample.FirstTokenMs = firstTokens / max(1, timed)
	return sample
}

// updateLost returns events with one more for each server whose node has become unreachable, and
// with the return of those that are back in service.
func updateLost(events []*pb.ServerEvent, pool describe.Pool, reason string, now time.Time) []*pb.ServerEvent {
	events = slices.Clone(events)
	for _, server := range pool.Servers {
		open := slices.IndexFunc(events, func(e *pb.ServerEvent) bool {
			return e.GetNodeId() == server.GetNodeId() && e.GetReturnedUnixMs() == 0
		})
		switch {
		case open < 0 && server.Status == serverlog.Unreachable:
			events = append(events, &pb.ServerEvent{
				Group:  server.GetGroup(),
				NodeId: server.GetNodeId(),
				UnixMs: now.UnixMilli(),
				Kind:   serverlog.Unreachable,
				Reason: reason,
			})
		case open >= 0 && server.Healthy():
			events[open] = proto.CloneOf(events[open])
			events[open].ReturnedUnixMs = now.UnixMilli()
		}
	}
	return events
}
