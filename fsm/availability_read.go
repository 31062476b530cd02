// SPDX-License-Identifier: Apache-2.0

package fsm

import (
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/hastate/hastate/internal/state"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// Availability returns the availability record of a group: its finished spans in the order in
// which they were written, and the cursor with the open span, which is nil if nothing is recorded.
func (m *Machine) Availability(group string) (spans []*pb.AvailabilitySpan, cursor *pb.AvailabilityCursor) {
	m.haltOn(m.read(func(v *view) (err error) {
		scan := func(from string, match func(key string) bool) {
			v.ascend(state.TableCluster, from, func(key string, load func() (proto.Message, error)) bool {
				if err != nil || !match(key) {
					return false
				}
				var rec proto.Message
				rec, err = load()
				if stored, _ := rec.(*pb.ClusterRecord); stored.GetAvailabilitySpan() != nil {
					spans = append(spans, stored.GetAvailabilitySpan())
				} else {
					cursor = stored.GetAvailabilityCursor()
				}
				return true
			})
		}
		for _, name := range []string{state.OlderSpans(group), state.RecentSpans(group)} {
			prefix := state.PairKey(name, "")
			scan(prefix, func(key string) bool { return strings.HasPrefix(key, prefix) })
		}
		scan(state.CursorPrefix+group, func(key string) bool { return key == state.CursorPrefix+group })
		return err
	}))
	return spans, cursor
}

// Requests returns the request counts of a group. The periods overlap: each request is counted
// by minute, by hour and by day.
func (m *Machine) Requests(group string) (periods []*pb.RequestPeriod) {
	prefix := state.PairKey(state.RequestPeriods(group), "")
	m.haltOn(m.read(func(v *view) (err error) {
		v.ascend(state.TableCluster, prefix, func(key string, load func() (proto.Message, error)) bool {
			if !strings.HasPrefix(key, prefix) {
				return false
			}
			var rec proto.Message
			rec, err = load()
			stored, _ := rec.(*pb.ClusterRecord)
			periods = append(periods, stored.GetRequestPeriod())
			return err == nil
		})
		return err
	}))
	return periods
}

// AvailabilityCursor is Availability without the spans.
func (m *Machine) AvailabilityCursor(group string) *pb.AvailabilityCursor {
	return m.clusterRecord(state.CursorPrefix + group).GetAvailabilityCursor()
}

// RequestReports returns each gate's last report for a group. The caller must not modify them.
func (m *Machine) RequestReports(group string) []*pb.ReportRequests {
	return m.clusterRecord(state.RequestBatchesKey(group)).GetRequestBatches().GetLast()
}

func (m *Machine) clusterRecord(want string) (stored *pb.ClusterRecord) {
	m.haltOn(m.read(func(v *view) (err error) {
		v.ascend(state.TableCluster, want, func(key string, load func() (proto.Message, error)) bool {
			if key == want {
				var rec proto.Message
				rec, err = load()
				stored, _ = rec.(*pb.ClusterRecord)
			}
			return false
		})
		return err
	}))
	return stored
}

// onlyCursorsChanged reports whether the cluster table has no unflushed change other than those
// that renewals make. mu is held.
func (m *Machine) onlyCursorsChanged() bool {
	for key := range m.active.tables[state.TableCluster].byKey {
		if !strings.HasPrefix(key, state.CursorPrefix) {
			return false
		}
	}
	return true
}
