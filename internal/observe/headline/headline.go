// SPDX-License-Identifier: Apache-2.0

// Package headline decides whether clients are served, for each model and for the cluster. A node
// adds the result to its status, which hactl and the dashboard show.
//
// What clients got counts first, and then whether a server could take the next request. A client's
// own bad or canceled requests are no failures.
package headline

import (
	"fmt"
	"slices"
	"strings"

	"github.com/hastate/hastate/internal/observe/describe"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// The values of pb.Headline.Level.
const (
	OK       = "ok"
	Notice   = "notice"
	Warning  = "warning"
	Critical = "critical"
)

// staleMillis is the age from which a node's state is stale, as OVERDUE_MS in the dashboard's page.
const staleMillis = 5000

// Of judges a status that has the responses of the other nodes.
func Of(st *pb.StatusResponse) *pb.Headline {
	h := &pb.Headline{}
	for _, g := range st.GetGroups() {
		h.Groups = append(h.Groups, ofGroup(g, st))
	}

	h.Level, h.Text = unserved(h.GetGroups(), st)
	switch lack := leaderLack(st); {
	case h.GetLevel() != "" && lack != "":
		h.Text += ", and " + lack
	case h.GetLevel() != "":
	case lack != "" && len(h.GetGroups()) == 0:
		h.Level = Critical
		h.Text = strings.ToUpper(lack[:1]) + lack[1:]
	case lack != "":
		h.Level = Warning
		h.Text = "Serving, but " + lack
	default:
		h.Level, h.Text = served(h.GetGroups(), st)
	}

	// A planned wait does not hide what else is wrong.
	if h.GetLevel() == Notice && len(st.GetProblemDetails()) > 0 {
		h.Level = Warning
	}
	return h
}

// unserved says which clients are not served now. It returns empty strings if all are.
func unserved(groups []*pb.GroupHeadline, st *pb.StatusResponse) (level, text string) {
	down := inState(groups, Down)
	failing := inState(groups, Failing)
	overloaded := inState(groups, Overloaded)
	waiting := inState(groups, Waiting)
	// A gate that has no routes or is short of CPU does not find out which model a request is for.
	unrouted := requestsOf("", st)

	switch silent := unreplacedGates(st); {
	case len(down) > 0:
		return Critical, "Clients of " + names(down) + " are not served"
	case len(failing) > 0:
		return Critical, "Some requests for " + names(failing) + " fail"
	case unrouted.failsNow():
		return Critical, "Some requests fail at a gate"
	case len(silent) == 1:
		return Critical, "Clients of the application gate " + silent[0].GetName() + " may not be served"
	case len(silent) > 1:
		return Critical, fmt.Sprintf("Clients of %d application gates may not be served", len(silent))
	case len(overloaded) > 0:
		return Warning, "Some requests for " + names(overloaded) + " are refused for overload"
	case unrouted.overload.isCurrent():
		return Warning, "Some requests are refused by an overloaded gate"
	case slices.ContainsFunc(waiting, func(g *pb.GroupHeadline) bool { return g.GetLevel() == Warning }):
		return Warning, "Requests for " + names(waiting) + " wait for a server"
	case len(waiting) > 0:
		return Notice, "Requests for " + names(waiting) + " wait for a switchover"
	}
	return "", ""
}

// leaderLack says why the node knows no leader, or is empty.
func leaderLack(st *pb.StatusResponse) string {
	switch missing, _ := describe.LostQuorum(st); {
	case st.GetLeaderId() != "":
		return ""
	case missing != nil:
		return "quorum is lost"
	}
	return "there is no leader"
}

// served returns the headline of a cluster that has a leader, and whose clients are served.
func served(groups []*pb.GroupHeadline, st *pb.StatusResponse) (level, text string) {
	switch problems := len(st.GetProblemDetails()); {
	case st.GetLeaderContactMs() > staleMillis:
		age := describe.WholeSeconds(st.GetLeaderContactMs())
		return Warning, fmt.Sprintf("Stale data: no contact with the leader for %v", age)
	case problems > 0 && len(groups) == 0:
		return Warning, describe.Count(problems, "problem")
	case problems > 0:
		return Warning, "Serving, with " + describe.Count(problems, "problem")
	case len(inState(groups, Recovered)) > 0:
		return Warning, "Serving, but requests for " + names(inState(groups, Recovered)) + " failed in the last minute"
	case requestsOf("", st).failed.count > 0:
		return Warning, "Serving, but requests failed in the last minute"
	case warnsOfRefusals(st):
		return Notice, "Serving, but some clients are refused"
	case len(st.GetRollouts()) > 0:
		return Notice, "Serving, with a rollout in progress"
	}
	return OK, "All is well"
}

func inState(groups []*pb.GroupHeadline, state string) []*pb.GroupHeadline {
	return slices.DeleteFunc(slices.Clone(groups), func(g *pb.GroupHeadline) bool { return g.GetState() != state })
}

// names names one or two models, and counts more.
func names(groups []*pb.GroupHeadline) string {
	switch len(groups) {
	case 1:
		return groups[0].GetGroup()
	case 2:
		return groups[0].GetGroup() + " and " + groups[1].GetGroup()
	}
	return describe.Count(len(groups), "model")
}
