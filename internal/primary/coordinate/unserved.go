// SPDX-License-Identifier: Apache-2.0

package coordinate

import (
	"cmp"
	"slices"

	"github.com/hastate/hastate/election"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

const (
	// failedGrantLimit is how many grants a node may waste before the others come first.
	failedGrantLimit = 2
	// grantHistory is how many transitions are searched for failed grants.
	grantHistory = 32
)

// demoteFailedGrants moves the candidates to the end that were repeatedly granted the group since
// it last served. A node that the leader reaches, but that cannot reach the leader, looks healthy
// and consents every time, and its lease expires every time. history is newest first; a grant
// that is still pending has failed too, since its lease is over when a successor is chosen.
func demoteFailedGrants(ranked []election.Candidate, history []*pb.Transition) {
	failed := map[string]int{}
	for _, t := range history {
		if t.GetOutcome() == pb.TransitionOutcome_TRANSITION_OUTCOME_SERVING {
			break
		}
		failed[t.GetTo()]++
	}
	slices.SortStableFunc(ranked, func(a, b election.Candidate) int {
		return cmp.Compare(failed[a.NodeID]/failedGrantLimit, failed[b.NodeID]/failedGrantLimit)
	})
}
