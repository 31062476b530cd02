// SPDX-License-Identifier: Apache-2.0

// Package availability reports a group's uptime and outages from the record that the state
// machine keeps.
package availability

import (
	"cmp"
	"math"
	"slices"

	"github.com/hastate/hastate/internal/state"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// maxOutages is how many outages a report lists.
const maxOutages = 100

// report sums the spans in [since, until). ongoing is the span of an outage that has not ended, or
// nil.
func report(
	spans []*pb.AvailabilitySpan,
	ongoing *pb.AvailabilitySpan,
	since, until int64,
) *pb.GetAvailabilityResponse {
	for _, s := range spans { // a merged span cannot be split
		if s.GetMerged() && s.GetStartUnixMs() < until && s.GetEndUnixMs() > since {
			since = min(since, s.GetStartUnixMs())
			until = max(until, s.GetEndUnixMs())
		}
	}
	r := &pb.GetAvailabilityResponse{SinceUnixMs: since, UntilUnixMs: until}
	var up uint64
	for day := since - since%state.DayMillis; day < until; day += state.DayMillis {
		from := max(day, since)
		to := min(day+state.DayMillis, until)
		dayUp, causes := sum(spans, from, to)
		r.Days = append(r.Days, &pb.AvailabilityDay{StartUnixMs: day, Totals: totals(dayUp, causes, to-from)})
		up += r.Days[len(r.Days)-1].GetTotals().GetUpMs()
	}
	_, r.Causes = sum(spans, since, until)
	slices.SortStableFunc(r.Causes, func(a, b *pb.CauseTotal) int { return cmp.Compare(b.GetDownMs(), a.GetDownMs()) })
	r.Totals = totals(up, r.Causes, until-since)
	if n := uint64(r.Totals.GetUnplannedOutages()); n > 0 {
		r.MttfMs = r.Totals.GetUpMs() / n
		r.MttrMs = r.Totals.GetUnplannedDownMs() / n
	}
	for _, s := range slices.Backward(spans) {
		if !s.GetMerged() && len(s.GetDown()) > 0 && overlap(s, since, until) > 0 && len(r.Outages) < maxOutages {
			r.Outages = append(r.Outages, outageOf(s, s == ongoing))
		}
	}
	return r
}

// overlap returns how many milliseconds of s are in [from, to).
func overlap(s *pb.AvailabilitySpan, from, to int64) uint64 {
	return uint64(max(0, min(to, s.GetEndUnixMs())-max(from, s.GetStartUnixMs())))
}

// sum returns the uptime and the downtime by cause in [from, to).
func sum(spans []*pb.AvailabilitySpan, from, to int64) (up uint64, causes []*pb.CauseTotal) {
	for _, s := range spans {
		ms := overlap(s, from, to)
		if ms == 0 {
			continue
		}
		up += min(s.GetUpMs(), ms)
		for _, d := range s.GetDown() {
			causes = state.AddCause(causes, &pb.CauseTotal{
				Cause:   d.GetCause(),
				Planned: state.Planned(d.GetCause()),
				Outages: d.GetOutages(),
				DownMs:  min(d.GetDownMs(), ms),
			})
		}
	}
	return up, causes
}

// totals splits a period. Spans overlap after a wall clock was set back; downtime then displaces
// uptime.
func totals(up uint64, causes []*pb.CauseTotal, periodMs int64) *pb.AvailabilityTotals {
	t := &pb.AvailabilityTotals{}
	for _, c := range causes {
		if c.GetPlanned() {
			t.PlannedDownMs += c.GetDownMs()
			t.PlannedOutages += c.GetOutages()
		} else {
			t.UnplannedDownMs += c.GetDownMs()
			t.UnplannedOutages += c.GetOutages()
		}
	}
	down := t.PlannedDownMs + t.UnplannedDownMs
	rest := uint64(periodMs) - min(down, uint64(periodMs))
	t.UpMs = min(up, rest)
	t.UnknownMs = rest - t.UpMs
	if t.UpMs+down > 0 {
		t.AvailabilityPercent = new(100 * float64(t.UpMs) / float64(t.UpMs+down))
	}
	return t
}

// budget returns the error budget of the recorded time.
func budget(t *pb.AvailabilityTotals, objective float64) *pb.ErrorBudget {
	down := t.GetPlannedDownMs() + t.GetUnplannedDownMs()
	allowed := uint64(math.Round(float64(t.GetUpMs()+down) * (100 - objective) / 100))
	return &pb.ErrorBudget{ObjectivePercent: objective, AllowedMs: allowed, LeftMs: int64(allowed) - int64(down)}
}

func outageOf(s *pb.AvailabilitySpan, ongoing bool) *pb.Outage {
	down := s.GetDown()[0]
	return &pb.Outage{
		StartUnixMs: s.GetStartUnixMs(),
		DownMs:      down.GetDownMs(),
		Cause:       down.GetCause(),
		Planned:     state.Planned(down.GetCause()),
		Ongoing:     ongoing,
	}
}
