// SPDX-License-Identifier: Apache-2.0

package describe

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// Traffic returns the last minute of each gate, of members and of applications. It is nil for a
// gate that has not reported.
func Traffic(st *pb.StatusResponse) (all []*pb.GateTraffic) {
	for _, gate := range st.GetGates() {
		all = append(all, gate.GetTraffic())
	}
	for _, gate := range st.GetAppGates() {
		all = append(all, gate.GetTraffic())
	}
	return all
}

// Served returns a gate's served requests. Unlike pb.RequestCounts.Served, it leaves out those that
// a model server refused or that the client left during the response.
func Served(gate *pb.GateTraffic) uint64 {
	return onlyServed(gate.GetRequests().GetServed(), gate.GetOutcomes())
}

// ServedInGroup is Served for one group.
func ServedInGroup(gate *pb.GateTraffic, group string) uint64 {
	rows := slices.DeleteFunc(slices.Clone(gate.GetOutcomes()), func(row *pb.OutcomeCount) bool {
		return row.GetGroup() != group
	})
	return onlyServed(gate.GetByGroup()[group].GetRequests().GetServed(), rows)
}

// onlyServed corrects a count of responses by the outcomes. It cannot use the rows alone, because
// they may be incomplete.
func onlyServed(responses uint64, rows []*pb.OutcomeCount) uint64 {
	var served, unserved uint64
	for _, row := range rows {
		switch row.GetOutcome() {
		case "served":
			served += row.GetCount()
		case "refused", "abandoned":
			unserved += row.GetCount()
		}
	}
	unexplained := responses - min(responses, served)
	return responses - min(unexplained, unserved)
}

// LastMinute sums the requests of gates, and leaves out the outcomes that none had. It is empty if
// there were no requests.
func LastMinute(gates ...*pb.GateTraffic) string {
	var served, saved, failed, serverErrors, refused, abandoned uint64
	for _, gate := range gates {
		served += Served(gate)
		saved += gate.GetRequests().GetSaved()
		failed += gate.GetRequests().GetFailed()
		serverErrors += gate.GetRequests().GetServerErrors()
		refused += gate.GetRefused()
		abandoned += gate.GetAbandoned()
	}

	details := ""
	add := func(format string, count uint64) {
		if count > 0 {
			details += fmt.Sprintf(format, count)
		}
	}
	add(" (%d saved by a retry or resumption)", min(saved, served))
	add(", %d failed at a gate", failed)
	add(", %d failed by the model server", serverErrors)
	add(", %d refused", refused)
	add(", %d abandoned by the client", abandoned)
	if served == 0 && details == "" {
		return ""
	}
	return fmt.Sprintf("%d served%s", served, details)
}

// KeyTraffic is the last minute's requests with one API key.
type KeyTraffic struct {
	// Name is empty for the requests without a valid key.
	Name   string
	Served uint64
	// Others lists the other outcomes with their reasons, or is empty.
	Others string
}

// ByKey sums the outcomes of all gates by key, sorted by name.
func ByKey(st *pb.StatusResponse) (keys []KeyTraffic) {
	const served = "served"
	counts := map[string]map[string]uint64{}
	for _, gate := range Traffic(st) {
		for _, row := range gate.GetOutcomes() {
			outcome := row.GetOutcome()
			if outcome != served {
				outcome += " (" + cmp.Or(row.GetReason(), "unknown") + ")"
			}
			if counts[row.GetKey()] == nil {
				counts[row.GetKey()] = map[string]uint64{}
			}
			counts[row.GetKey()][outcome] += row.GetCount()
		}
	}

	for _, name := range slices.Sorted(maps.Keys(counts)) {
		var others []string
		for _, outcome := range slices.Sorted(maps.Keys(counts[name])) {
			if outcome != served {
				others = append(others, fmt.Sprintf("%d %s", counts[name][outcome], outcome))
			}
		}
		keys = append(keys, KeyTraffic{Name: name, Served: counts[name][served], Others: strings.Join(others, ", ")})
	}
	return keys
}
