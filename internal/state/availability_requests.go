// SPDX-License-Identifier: Apache-2.0

package state

import (
	"slices"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// RequestRing is a fixed number of records that count a group's requests at one resolution.
type RequestRing struct{ StepMillis, Slots int64 }

// RequestRings are the resolutions at which requests are kept, finest first.
var RequestRings = [...]RequestRing{
	{60_000, 6*60 + 1},
	{3_600_000, 14*24 + 1},
	{DayMillis, AvailabilityMillis/DayMillis + 1},
}

// maxReporters is how many nodes' last batches a group remembers.
const maxReporters = 64

// RequestPeriods returns the name under which NumberKey orders the records of all rings of a group.
func RequestPeriods(group string) string { return PairKey("requests", group) }

// RequestBatchesKey is the key of each node's last report for a group.
func RequestBatchesKey(group string) string { return PairKey("request-batches", group) }

// key is unique among the rings, because their steps differ by more than their slots.
func (r RequestRing) key(group string, slot int64) string {
	return NumberKey(RequestPeriods(group), uint64(r.StepMillis+slot))
}

// AddRequests adds more to sum.
func AddRequests(sum, more *pb.RequestCounts) {
	sum.Served += more.GetServed()
	sum.Saved += more.GetSaved()
	sum.Failed += more.GetFailed()
	sum.ServerErrors += more.GetServerErrors()
}

// reportRequests counts a batch once, at the time of its log entry.
func (s *State) reportRequests(e Env, c *pb.ReportRequests) *pb.Result {
	group := c.GetGroup()
	wall := max(e.Wall, 0)
	if _, bad := s.checkedGroup(group, checkNode(c.GetNodeId())); bad != nil {
		return bad
	}
	last := slices.Clone(s.clusterRecord(RequestBatchesKey(group)).GetRequestBatches().GetLast())
	if i := slices.IndexFunc(last, func(b *pb.ReportRequests) bool { return b.GetNodeId() == c.GetNodeId() }); i >= 0 {
		if last[i].GetBatch() == c.GetBatch() {
			return ok()
		}
		if last[i].GetProcess() != c.GetProcess() {
			s.failInFlight(group, last[i], wall)
		}
		last = slices.Delete(last, i, i+1)
	} else if len(last) >= maxReporters {
		s.failInFlight(group, last[0], wall)
	}
	last = append(last, &pb.ReportRequests{
		NodeId:   c.GetNodeId(),
		Batch:    c.GetBatch(),
		InFlight: c.GetInFlight(),
		Process:  c.GetProcess(),
		UnixMs:   wall,
	})
	batches := &pb.RequestBatches{Last: last[max(0, len(last)-maxReporters):]}
	s.put(TableCluster, RequestBatchesKey(group), &pb.ClusterRecord{
		Kind: &pb.ClusterRecord_RequestBatches{RequestBatches: batches},
	})
	s.countRequests(group, c.GetCounts(), wall, wall)
	return ok()
}

// failInFlight counts the requests in the last report of a process that has ended.
func (s *State) failInFlight(group string, last *pb.ReportRequests, now int64) {
	if last.GetInFlight() > 0 {
		s.countRequests(group, &pb.RequestCounts{Failed: last.GetInFlight()}, last.GetUnixMs(), now)
	}
}

// countRequests adds counts to each ring that still covers the time wall.
func (s *State) countRequests(group string, counts *pb.RequestCounts, wall, now int64) {
	for _, ring := range RequestRings {
		if now/ring.StepMillis-wall/ring.StepMillis >= ring.Slots {
			continue
		}
		key := ring.key(group, wall/ring.StepMillis%ring.Slots)
		start := wall - wall%ring.StepMillis
		period := &pb.RequestPeriod{StartUnixMs: start, EndUnixMs: start + ring.StepMillis, Counts: &pb.RequestCounts{}}
		if old := s.clusterRecord(key).GetRequestPeriod(); old.GetStartUnixMs() == start {
			AddRequests(period.Counts, old.GetCounts())
		}
		AddRequests(period.Counts, counts)
		s.put(TableCluster, key, &pb.ClusterRecord{Kind: &pb.ClusterRecord_RequestPeriod{RequestPeriod: period}})
	}
}

func (s *State) deleteRequests(group string) {
	if s.clusterRecord(RequestBatchesKey(group)) == nil {
		return
	}
	s.del(TableCluster, RequestBatchesKey(group))
	for _, ring := range RequestRings {
		for slot := range ring.Slots {
			s.del(TableCluster, ring.key(group, slot))
		}
	}
}
