// SPDX-License-Identifier: Apache-2.0

package coordinate

import (
	"strings"
	"testing"

	"github.com/hastate/hastate/election"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

func TestDemoteFailedGrants(t *testing.T) {
	// The grants are newest first; a capital letter has served.
	for grants, want := range map[string]string{
		"":         "abc",
		"a":        "abc",
		"aa":       "bca",
		"aaB":      "bca",
		"aAaa":     "abc",
		"bbaa":     "cab",
		"ccbbaa":   "abc",
		"aaccbbaa": "bca",
	} {
		var history []*pb.Transition
		for to := range strings.SplitSeq(grants, "") {
			outcome := pb.TransitionOutcome_TRANSITION_OUTCOME_FAILED
			if to != strings.ToLower(to) {
				outcome = pb.TransitionOutcome_TRANSITION_OUTCOME_SERVING
			}
			history = append(history, &pb.Transition{To: strings.ToLower(to), Outcome: outcome})
		}
		ranked := []election.Candidate{{NodeID: "a"}, {NodeID: "b"}, {NodeID: "c"}}
		demoteFailedGrants(ranked, history)
		if got := ranked[0].NodeID + ranked[1].NodeID + ranked[2].NodeID; got != want {
			t.Errorf("after %q: %s, want %s", grants, got, want)
		}
	}
}
