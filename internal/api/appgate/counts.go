// SPDX-License-Identifier: Apache-2.0

package appgate

import (
	"time"

	"github.com/hastate/hastate/internal/base/input"
	"github.com/hastate/hastate/internal/gate/traffic"
	"github.com/hastate/hastate/internal/peerpb"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// maxRemembered bounds a generation of countedReports. That is enough for 500 busy gates.
const maxRemembered = 1 << 16

// OnReport is called before a node counts a report. Only the chaos build sets it, at its start.
var OnReport = func(*peerpb.ReportAppGateRequest) {}

// countedReports remembers the reports that a gate may still send again.
type countedReports struct {
	current  map[reportID]bool
	previous map[reportID]bool
	// since is when current began.
	since time.Time
}

type reportID struct {
	certificate string
	gate        string
	sequence    uint64
}

// add reports whether a report is new.
func (c *countedReports) add(id reportID) bool {
	if c.current[id] || c.previous[id] {
		return false
	}
	if time.Since(c.since) > 2*resendFor || len(c.current) >= maxRemembered {
		c.previous = c.current
		c.current = map[reportID]bool{}
		c.since = time.Now()
	}
	c.current[id] = true
	return true
}

// count adds a report's requests to this node's, unless it has done so before.
func (s *Server) count(from *pb.AppGateStatus, req *peerpb.ReportAppGateRequest) {
	if len(req.GetCounts())+len(req.GetMetrics()) == 0 {
		return
	}
	s.mu.Lock()
	isNew := s.counted.add(reportID{from.GetCertificateId(), from.GetId(), req.GetSequence()})
	s.mu.Unlock()
	if !isNew {
		return
	}

	OnReport(req)
	s.Traffic.Metrics.Merge(req.GetMetrics())
	for group, counts := range req.GetCounts() {
		if s.Exists(group) {
			s.Traffic.Add(group, counts)
		}
	}
}

// Load returns the waiting requests of the gates that report to this member. It leaves out a gate
// that has missed a report, because that may be reporting to another member by now.
func (s *Server) Load() (loads []*pb.GroupLoad) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, own := range s.gates {
		for _, r := range own {
			if time.Since(r.at) < 2*reportInterval {
				loads = append(loads, r.status.GetTraffic().GetGroups()...)
			}
		}
	}
	return loads
}

// boundedTraffic copies what status shows of a gate's traffic. It drops unknown fields, which could
// be large.
func (s *Server) boundedTraffic(said *pb.GateTraffic) *pb.GateTraffic {
	t := &pb.GateTraffic{
		Requests:     copyCounts(said.GetRequests()),
		FirstTokenMs: said.GetFirstTokenMs(),
		Refused:      said.GetRefused(),
		Abandoned:    said.GetAbandoned(),
		ByGroup:      map[string]*pb.GroupTraffic{},
	}
	for group, recent := range said.GetByGroup() {
		if s.Exists(group) && len(t.ByGroup) < maxQueues {
			t.ByGroup[group] = &pb.GroupTraffic{
				Requests:     copyCounts(recent.GetRequests()),
				FirstTokenMs: recent.GetFirstTokenMs(),
				Refused:      recent.GetRefused(),
				Abandoned:    recent.GetAbandoned(),
			}
		}
	}
	for _, load := range said.GetGroups() {
		waiting := load.GetQueued() > 0 || load.GetHeld() > 0
		if waiting && s.Exists(load.GetGroup()) && len(t.Groups) < maxQueues {
			t.Groups = append(t.Groups, &pb.GroupLoad{
				Group:  load.GetGroup(),
				Queued: load.GetQueued(),
				Held:   load.GetHeld(),
			})
		}
	}
	for _, row := range said.GetOutcomes() {
		if (row.GetGroup() == "" || s.Exists(row.GetGroup())) && len(t.Outcomes) < traffic.MaxOutcomeRows {
			t.Outcomes = append(t.Outcomes, &pb.OutcomeCount{
				Group:   row.GetGroup(),
				Key:     input.Clean(row.GetKey(), maxText),
				Outcome: input.Clean(row.GetOutcome(), maxText),
				Reason:  input.Clean(row.GetReason(), maxText),
				Count:   min(row.GetCount(), maxCount),

				LatestAgoSeconds: row.GetLatestAgoSeconds(),
			})
		}
	}
	return t
}

func copyCounts(counts *pb.RequestCounts) *pb.RequestCounts {
	known := &pb.RequestCounts{}
	traffic.Add(known, counts)
	return known
}
