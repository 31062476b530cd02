// SPDX-License-Identifier: Apache-2.0

package headline

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/hastate/hastate/internal/observe/describe"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// The values of pb.GroupHeadline.State.
const (
	Served     = "served"
	Recovered  = "recovered"
	Waiting    = "waiting"
	Overloaded = "overloaded"
	Failing    = "failing"
	Down       = "down"
	Unknown    = "unknown"
)

// Label returns a model's state for people.
func Label(g *pb.GroupHeadline) string {
	switch g.GetState() {
	case Recovered:
		return "served again"
	case Waiting:
		return "requests wait"
	case Failing:
		return "some requests fail"
	case Down:
		return "not served"
	}
	return g.GetState()
}

func ofGroup(g *pb.Group, st *pb.StatusResponse) *pb.GroupHeadline {
	result := func(state, level, reason string) *pb.GroupHeadline {
		return &pb.GroupHeadline{Group: g.GetName(), State: state, Level: level, Reason: reason}
	}
	pool := describe.NewPool(g, st)
	seen := requestsOf(g.GetName(), st)
	phase := describe.Group(g, st.GetPrimaries(), st.GetDrains()).Phase
	switchesOver := phase == describe.Draining
	promotes := phase == describe.Granted && !pool.Balanced
	silentGate := silentGateOf(g.GetName(), st)
	// A fallback, or an ejected server as the last resort, may still serve.
	servedAnyway := seen.served.isCurrent() && seen.held == 0

	switch {
	case pool.Serving == 0 && !servedAnyway && !switchesOver && !promotes:
		return result(Down, Critical, whyNoServer(pool))
	case seen.failsNow() && !seen.served.isCurrent() && seen.failed.count >= minUnserved:
		return result(Down, Critical, seen.describeFailures())
	case seen.failsNow():
		return result(Failing, Critical, seen.describeFailures())
	case seen.timesOut():
		return result(Down, Critical, seen.share(seen.timedOut)+" got no output before their clients gave up")
	case silentGate != nil:
		return result(
			Unknown,
			Critical,
			"its clients use the application gate "+silentGate.GetName()+", which is silent",
		)
	case seen.overload.isCurrent():
		return result(Overloaded, Warning, seen.share(seen.overload)+" were refused because the servers were full")
	case switchesOver && pool.Serving == 0:
		return result(Waiting, Notice, "the primary finishes its requests before a switchover")
	case promotes:
		return result(Waiting, Warning, "the new primary takes no requests yet")
	case seen.held > 0 && !switchesOver:
		return result(
			Waiting,
			Warning,
			fmt.Sprintf("the gates hold %d, because they find no server for them", seen.held),
		)
	case seen.failed.count > 0:
		return result(Recovered, Warning, seen.describeFailures())
	}
	return result(Served, OK, "")
}

// whyNoServer explains a pool in which no server takes requests.
func whyNoServer(pool describe.Pool) string {
	if len(pool.Servers) == 0 {
		return "it has no server"
	}
	counts := map[string]int{}
	for _, server := range pool.Servers {
		counts[server.Status]++
	}
	var parts []string
	for _, status := range slices.Sorted(maps.Keys(counts)) {
		parts = append(parts, fmt.Sprintf("%d %s", counts[status], status))
	}

	why := "no server takes requests"
	if !pool.Balanced {
		why = "it has no working primary"
	}
	return why + " (" + strings.Join(parts, ", ") + ")"
}
