// SPDX-License-Identifier: Apache-2.0

package state

import (
	"slices"

	"github.com/hastate/hastate/internal/state/feature"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// Limits of the availability record of one group.
const (
	// DayMillis is the length of a UTC day.
	DayMillis = 24 * 60 * 60 * 1000
	// AvailabilityMillis is the period that the record covers at least.
	AvailabilityMillis = 400 * DayMillis
	// MaxRecentSpans is how many of the newest uptimes and outages are kept one by one.
	MaxRecentSpans = 400
	// MaxOlderSpans is how many older spans are kept. A day needs two: its total, and the span
	// that crosses its end.
	MaxOlderSpans = 1000
)

// CursorPrefix starts the keys in TableCluster that each renewal rewrites.
const CursorPrefix = "uptime\x00"

// RecentSpans returns the name under which NumberKey orders the newest spans of a group.
func RecentSpans(group string) string { return PairKey("spans", group) }

// OlderSpans is RecentSpans for the spans that are merged by day.
func OlderSpans(group string) string { return PairKey("spans-older", group) }

// recorder changes the availability record of one group during one command.
type recorder struct {
	*pb.AvailabilityCursor
	s     *State
	group string
}

// recorder returns nil below feature level 2.
func (s *State) recorder(g *pb.Group) *recorder {
	if FeatureLevel(s.Settings) < feature.Level2 {
		return nil
	}
	r := &recorder{AvailabilityCursor: &pb.AvailabilityCursor{}, s: s, group: g.GetName()}
	if c := s.clusterRecord(CursorPrefix + r.group).GetAvailabilityCursor(); c != nil {
		r.AvailabilityCursor = clone(c)
	}
	if r.SinceUnixMs != 0 && r.Epoch != g.GetEpoch() {
		// This cluster was started from a backup. What happened after the backup is unknown.
		r.end(r.SeenUnixMs)
		r.begin(0, 0)
		r.store(g.GetEpoch())
		r.AvailabilityCursor = clone(r.AvailabilityCursor)
	}
	return r
}

func (s *State) clusterRecord(key string) *pb.ClusterRecord {
	rec, _ := s.get(TableCluster, key).(*pb.ClusterRecord)
	return rec
}

func (r *recorder) store(epoch uint64) {
	r.Epoch = epoch
	r.s.put(TableCluster, CursorPrefix+r.group, &pb.ClusterRecord{
		Kind: &pb.ClusterRecord_AvailabilityCursor{AvailabilityCursor: r.AvailabilityCursor},
	})
}

// begin opens an outage, or uptime if cause is 0.
func (r *recorder) begin(at int64, cause pb.OutageCause) {
	r.SinceUnixMs = at
	r.SeenUnixMs = at
	r.ResumedUnixMs = 0
	r.Cause = cause
}

// OpenSpan returns the open uptime or outage of a cursor as if it ended at a time. It returns nil
// if there is none, or for an outage so long that a wrong clock is the likelier explanation.
func OpenSpan(c *pb.AvailabilityCursor, end int64) *pb.AvailabilitySpan {
	start := c.GetSinceUnixMs()
	cause := c.GetCause()
	switch {
	case start == 0 || end <= start || cause != 0 && end-start > AvailabilityMillis:
		return nil
	case cause == 0:
		return &pb.AvailabilitySpan{StartUnixMs: start, EndUnixMs: end, UpMs: uint64(end - start)}
	}
	return &pb.AvailabilitySpan{
		StartUnixMs: start,
		EndUnixMs:   end,
		Down:        []*pb.CauseTotal{{Cause: cause, Outages: 1, DownMs: uint64(end - start)}},
	}
}

// end stores the open span, and moves the oldest recent span to the older ones.
func (r *recorder) end(at int64) {
	span := OpenSpan(r.AvailabilityCursor, at)
	if span == nil {
		return
	}
	r.Recent++
	r.putSpan(NumberKey(RecentSpans(r.group), r.Recent), span)
	if r.Recent <= MaxRecentSpans {
		return
	}
	key := NumberKey(RecentSpans(r.group), r.Recent-MaxRecentSpans)
	span = r.s.clusterRecord(key).GetAvailabilitySpan()
	r.s.del(TableCluster, key)
	last := r.s.clusterRecord(NumberKey(OlderSpans(r.group), r.Older)).GetAvailabilitySpan()
	if last != nil && inOneDay(last, span) {
		span = merged(last, span)
	} else {
		r.Older++
		if r.Older > MaxOlderSpans {
			r.s.del(TableCluster, NumberKey(OlderSpans(r.group), r.Older-MaxOlderSpans))
		}
	}
	r.putSpan(NumberKey(OlderSpans(r.group), r.Older), span)
}

// cutLastOutage shortens the outage before the uptime that just ended if the wall clock was set
// back into it: the clock was ahead when that outage ended.
func (r *recorder) cutLastOutage(at int64) {
	key := NumberKey(RecentSpans(r.group), r.Recent-1)
	span := r.s.clusterRecord(key).GetAvailabilitySpan()
	if len(span.GetDown()) == 1 && span.GetStartUnixMs() < at && at < span.GetEndUnixMs() {
		span = clone(span)
		span.EndUnixMs = at
		span.Down[0].DownMs = uint64(at - span.GetStartUnixMs())
		r.putSpan(key, span)
	}
}

func (r *recorder) putSpan(key string, span *pb.AvailabilitySpan) {
	r.s.put(TableCluster, key, &pb.ClusterRecord{Kind: &pb.ClusterRecord_AvailabilitySpan{AvailabilitySpan: span}})
}

func inOneDay(a, b *pb.AvailabilitySpan) bool {
	return min(a.GetStartUnixMs(), b.GetStartUnixMs())/DayMillis == (max(a.GetEndUnixMs(), b.GetEndUnixMs())-1)/
		DayMillis
}

func merged(a, b *pb.AvailabilitySpan) *pb.AvailabilitySpan {
	sum := clone(a)
	sum.StartUnixMs = min(a.GetStartUnixMs(), b.GetStartUnixMs())
	sum.EndUnixMs = max(a.GetEndUnixMs(), b.GetEndUnixMs())
	sum.UpMs = a.GetUpMs() + b.GetUpMs()
	sum.Merged = true
	for _, down := range b.GetDown() {
		sum.Down = AddCause(sum.Down, down)
	}
	return sum
}

// AddCause adds more to the element of totals that has its cause.
func AddCause(totals []*pb.CauseTotal, more *pb.CauseTotal) []*pb.CauseTotal {
	i := slices.IndexFunc(totals, func(t *pb.CauseTotal) bool { return t.GetCause() == more.GetCause() })
	if i < 0 {
		return append(totals, clone(more))
	}
	totals[i].Outages += more.GetOutages()
	totals[i].DownMs += more.GetDownMs()
	return totals
}

// deleteAvailability removes the record of a group.
func (s *State) deleteAvailability(group string) {
	s.deleteRequests(group)
	c := s.clusterRecord(CursorPrefix + group).GetAvailabilityCursor()
	s.del(TableCluster, CursorPrefix+group)
	for i := range min(c.GetRecent(), MaxRecentSpans) {
		s.del(TableCluster, NumberKey(RecentSpans(group), c.GetRecent()-i))
	}
	for i := range min(c.GetOlder(), MaxOlderSpans) {
		s.del(TableCluster, NumberKey(OlderSpans(group), c.GetOlder()-i))
	}
}
