// SPDX-License-Identifier: Apache-2.0

package describe

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/hastate/hastate/internal/primary/spare"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// Spares returns a line for each spare GPU with the groups that it covers, and one for each loss
// that the spares cannot cover.
func Spares(st *pb.StatusResponse) (lines []string) {
	const maxLosses = 6
	exposed := map[string][]string{}
	for _, h := range Hosts(st) {
		covered := map[string][]string{}
		for _, s := range spare.All(st) {
			if !slices.ContainsFunc(h.Members, func(m *pb.Member) bool { return m.GetNodeId() == s.GetNodeId() }) {
				continue
			}
			groups := covered[s.GetGpus()]
			//nolint:gosec // a duration
			if took := time.Duration(s.GetLastStartMs()) * time.Millisecond; took > 0 && spare.Covers(s.GetState()) {
				groups = append(groups, fmt.Sprintf("%s (last start %.1f s)", s.GetGroup(), took.Seconds()))
			}
			covered[s.GetGpus()] = groups
			for _, loss := range s.GetUncovered() {
				if !slices.Contains(exposed[loss], s.GetGroup()) {
					exposed[loss] = append(exposed[loss], s.GetGroup())
				}
			}
		}
		for _, gpus := range slices.Sorted(maps.Keys(covered)) {
			lines = append(lines, fmt.Sprintf("spare GPU %s of %s covers %s",
				gpus, h.Name, cmp.Or(strings.Join(covered[gpus], ", "), "no group")))
		}
	}
	losses := slices.SortedFunc(maps.Keys(exposed), func(a, b string) int { // single hosts first
		return cmp.Or(strings.Count(a, " ")-strings.Count(b, " "), strings.Compare(a, b))
	})
	for _, loss := range losses[:min(len(losses), maxLosses)] {
		slices.Sort(exposed[loss])
		lines = append(
			lines,
			fmt.Sprintf("not covered: losing %s leaves %s without a server", loss, strings.Join(exposed[loss], " or ")),
		)
	}
	if len(losses) > maxLosses {
		lines = append(lines, fmt.Sprintf("not covered: %d more losses (details: -o json)", len(losses)-maxLosses))
	}
	return lines
}
