// SPDX-License-Identifier: Apache-2.0

package cause

import (
	"testing"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// The texts are literals, because they are what released versions stored.
func TestReleasedTexts(t *testing.T) {
	for text, want := range map[string]Cause{
		"":                                       ServerFailed,
		"the instance is down: node ended":       ServerFailed,
		"node stopping":                          NodeStopping,
		"node ended":                             NodeEnded,
		"the node was restarted":                 NodeRestarted,
		"the lease could not be renewed in time": NotRenewed,
		"lease expired: node n2 does not respond":   LeaseExpired,
		"operator: lease expired":                   Operator,
		"operator: patch, and no handover followed": OperatorInterrupted,
		"rollout to m:2, and no handover followed":  Interrupted,
		"rollout to m:2":                            Rollout,
		"drill: isolate-node; lease expired":        Drill,
		"state restored from a snapshot":            Restored,
		"recovered from quorum loss":                Recovered,
	} {
		if got := Of(text); got != want {
			t.Errorf("Of(%q) = %d, want %d", text, got, want)
		}
		text += "; the lease had not been renewed since 2026-01-01T00:00:00Z"
		if got := OfTransition(&pb.Transition{Reason: text}); got != want {
			t.Errorf("OfTransition(%q) = %d, want %d", text, got, want)
		}
	}
}
