// SPDX-License-Identifier: Apache-2.0

package appgate

import (
	"maps"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/hastate/hastate/internal/base/clock"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

const (
	// listedFor is how long a gate stays in List without a report. That allows for one that times out.
	listedFor = 7 * time.Second
	// rememberedFor is how long it stays in Former. A gate whose host is gone for good must not be a
	// problem forever.
	rememberedFor = time.Hour
)

// report is a gate's latest.
type report struct {
	at     time.Time
	status *pb.AppGateStatus
}

func (r report) isCurrent() bool { return !r.status.GetLeft() && time.Since(r.at) <= listedFor }

func (s *Server) record(status *pb.AppGateStatus) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.expire()
	if s.gates == nil {
		s.gates = map[string]map[string]report{}
	}
	own := s.gates[status.GetCertificateId()]
	if own == nil {
		own = map[string]report{}
		s.gates[status.GetCertificateId()] = own
	}
	if status.GetLeft() {
		status.Traffic = nil
	}

	// A former gate makes room for a new one.
	delete(own, status.GetId())
	if len(own) >= maxListed {
		oldest := slices.MinFunc(slices.Collect(maps.Values(own)), func(a, b report) int { return a.at.Compare(b.at) })
		if oldest.isCurrent() {
			return
		}
		delete(own, oldest.status.GetId())
	}
	own[status.GetId()] = report{time.Now(), status}
}

// expire needs mu.
func (s *Server) expire() {
	maps.DeleteFunc(s.gates, func(_ string, own map[string]report) bool {
		maps.DeleteFunc(own, func(_ string, r report) bool { return time.Since(r.at) > rememberedFor })
		return len(own) == 0
	})
}

// List returns the gates that report to this member, in no order.
func (s *Server) List() []*pb.AppGateStatus { return s.reports(report.isCurrent) }

// Former returns the last reports of the gates that have left this member or fallen silent, in no
// order.
func (s *Server) Former() []*pb.AppGateStatus {
	return s.reports(func(r report) bool { return !r.isCurrent() })
}

func (s *Server) reports(include func(report) bool) (list []*pb.AppGateStatus) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.expire()
	for _, own := range s.gates {
		for _, r := range own {
			if include(r) {
				status := proto.CloneOf(r.status)
				status.ReportedAgoMs = clock.Millis(time.Since(r.at))
				list = append(list, status)
			}
		}
	}
	return list
}

// uptimeMarginMillis allows for a gate that starts just before the last report of the one that it
// replaces, and for the interval of the reports.
const uptimeMarginMillis = 4000

// StartedAfter reports whether an application gate started only when a former one sent its last report.
func StartedAfter(gate, former *pb.AppGateStatus) bool {
	startedAgo := gate.GetReportedAgoMs() + gate.GetUptimeMs()
	return gate.GetReportedAgoMs() < former.GetReportedAgoMs() &&
		startedAgo <= former.GetReportedAgoMs()+uptimeMarginMillis
}
