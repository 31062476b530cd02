// SPDX-License-Identifier: Apache-2.0

package describe

import (
	"slices"
	"strings"

	"github.com/hastate/hastate/internal/process/serverlog"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// Causes returns the problems of a status without those that only follow from another one. It goes
// by their text, so that it works for the nodes of any release.
func Causes(st *pb.StatusResponse) []string {
	has := func(prefix string) bool {
		return slices.ContainsFunc(st.GetProblems(), func(line string) bool { return strings.HasPrefix(line, prefix) })
	}

	// Each effect is the beginning of a line.
	var effects []string
	for _, g := range st.GetGroups() {
		group := "group " + g.GetName() + ": "
		if has("no leader is known") {
			effects = append(effects, group+"no standby can take over while no leader")
		}
		for _, server := range NewPool(g, st).Servers {
			id := server.GetNodeId()
			notReady := group + "the instance of " + id + " is not ready"
			isLost := server.Status == serverlog.Unreachable && (has("member "+id+" ") || has("host "+server.Host+","))
			if isLost || has(id+": "+serverlog.CrashProblem(g.GetName())) {
				effects = append(effects, notReady)
			}
			if isLost || has(notReady) || has(group+"standby "+id+" cannot take over") {
				effects = append(effects, group+"no standby could take over")
			}
		}
	}
	return slices.DeleteFunc(slices.Clone(st.GetProblems()), func(line string) bool {
		return slices.ContainsFunc(effects, func(effect string) bool { return strings.HasPrefix(line, effect) })
	})
}
