// SPDX-License-Identifier: Apache-2.0

package availability

import (
	"cmp"
	"encoding/json"
	"fmt"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/hastate/hastate/fsm"
	"github.com/hastate/hastate/internal/security/auth"
	"github.com/hastate/hastate/internal/state"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// The state machine records when a group had no primary. A balanced group serves without one, so
// its servers' nodes record which parts of those outages they have covered. That record is an
// ordinary session, which every release can store.

const (
	// coveragePrefix and a group's name are the ID of its session in auth.FleetGroup.
	coveragePrefix = "covered-outages/"
	// maxCovered keeps the session within the default limit of 64 KiB.
	maxCovered = 900
)

// coverage is the value of that session.
type coverage struct {
	// Parts are in order, and do not overlap.
	Parts []coveredPart `json:"parts"`
}

// coveredPart is a part of one outage in which a server of the pool could serve.
type coveredPart struct {
	interval
	Cause pb.OutageCause `json:"cause"`
	// Whole is set if it is all of the outage.
	Whole bool `json:"whole,omitempty"`
}

// readCoverage returns a group's record, and its session's revision or else 0.
func readCoverage(m *fsm.Machine, group string) (c coverage, revision uint64, err error) {
	session, found, err := m.Session(auth.FleetGroup, coveragePrefix+group)
	if err != nil {
		return c, 0, fmt.Errorf("read the covered outages of group %q: %w", group, err)
	}
	if found && json.Unmarshal(session.GetValue(), &c) != nil {
		c = coverage{} // an operator has overwritten it, and the next outage starts a new one
	}
	return c, session.GetRevision(), nil
}

// gaps returns the parts of an outage that no server has covered.
func (c *coverage) gaps(outage interval) []interval {
	var covered []interval
	for _, part := range c.Parts {
		if part.within(outage).length() > 0 {
			covered = append(covered, part.interval)
		}
	}
	return outage.without(covered)
}

// add records the times at which a server could serve, and returns by how much that has shortened
// the outage.
func (c *coverage) add(span *pb.AvailabilitySpan, ongoing bool, serving []interval) (gainedMs int64) {
	outage := intervalOf(span)
	before := c.gaps(outage)
	var after []interval
	for _, gap := range before {
		after = append(after, gap.without(serving)...)
	}

	c.Parts = slices.DeleteFunc(c.Parts, func(part coveredPart) bool { return part.within(outage).length() > 0 })
	for _, covered := range outage.without(after) {
		whole := len(after) == 0 && !ongoing
		c.Parts = append(c.Parts, coveredPart{interval: covered, Cause: span.GetDown()[0].GetCause(), Whole: whole})
	}
	slices.SortFunc(c.Parts, func(a, b coveredPart) int { return cmp.Compare(a.Start, b.Start) })
	c.Parts = c.Parts[max(0, len(c.Parts)-maxCovered):]
	return totalLength(before) - totalLength(after)
}

// poolReport is report for the time in which no server could serve.
func poolReport(
	c coverage,
	spans []*pb.AvailabilitySpan,
	ongoing *pb.AvailabilitySpan,
	since, until int64,
) *pb.PoolAvailability {
	var poolSpans []*pb.AvailabilitySpan
	var poolOngoing *pb.AvailabilitySpan
	for _, span := range spans {
		switch {
		case len(span.GetDown()) == 0:
			poolSpans = append(poolSpans, span)
		case span.GetMerged():
			poolSpans = append(poolSpans, c.reduce(span))
		default:
			up, down := c.split(span, span == ongoing)
			poolSpans = append(append(poolSpans, up...), down...)
			if span == ongoing && len(down) > 0 && down[len(down)-1].GetEndUnixMs() == span.GetEndUnixMs() {
				poolOngoing = down[len(down)-1]
			}
		}
	}
	r := report(poolSpans, poolOngoing, since, until)
	return &pb.PoolAvailability{
		Totals:  r.GetTotals(),
		Causes:  r.GetCauses(),
		Days:    r.GetDays(),
		Outages: r.GetOutages(),
	}
}

// split divides one outage into the pool's uptimes and outages.
func (c *coverage) split(span *pb.AvailabilitySpan, ongoing bool) (up, down []*pb.AvailabilitySpan) {
	spanOf := func(i interval, cause pb.OutageCause) *pb.AvailabilitySpan {
		return state.OpenSpan(&pb.AvailabilityCursor{SinceUnixMs: i.Start, Cause: cause}, i.End)
	}
	outage := intervalOf(span)
	gaps := c.gaps(outage)
	for _, covered := range outage.without(gaps) {
		up = append(up, spanOf(covered, 0))
	}
	for _, gap := range gaps {
		// The last moments of an ongoing outage are unknown until the servers' next record.
		unknown := ongoing && gap.End == outage.End && gap.length() < 2*ongoingStepMs
		if !unknown {
			down = append(down, spanOf(gap, span.GetDown()[0].GetCause()))
		}
	}
	return up, down
}

// reduce turns the covered downtime in a day's total into uptime.
func (c *coverage) reduce(merged *pb.AvailabilitySpan) *pb.AvailabilitySpan {
	span := proto.CloneOf(merged)
	for _, down := range span.GetDown() {
		for _, part := range c.Parts {
			ms := min(uint64(part.within(intervalOf(span)).length()), down.GetDownMs())
			if ms == 0 || part.Cause != down.GetCause() {
				continue
			}
			down.DownMs -= ms
			span.UpMs += ms
			if part.Whole && down.GetOutages() > 1 {
				down.Outages--
			}
		}
	}
	span.Down = slices.DeleteFunc(span.Down, func(down *pb.CauseTotal) bool { return down.GetDownMs() == 0 })
	return span
}
