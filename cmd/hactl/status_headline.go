// SPDX-License-Identifier: Apache-2.0

package main

import (
	"strings"

	"github.com/hastate/hastate/internal/observe/describe"
	"github.com/hastate/hastate/internal/observe/headline"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// headlineLines says whether clients are served. The models that are served share the first line.
// It reports whether it has added more lines.
func headlineLines(t table, resp *pb.StatusResponse) (explained bool) {
	var served []string
	var others []*pb.GroupHeadline
	for _, g := range resp.GetHeadline().GetGroups() {
		if g.GetState() == headline.Served {
			served = append(served, g.GetGroup())
		} else {
			others = append(others, g)
		}
	}

	first := resp.GetHeadline().GetText()
	if len(served) > 0 {
		first += " (served: " + strings.Join(served, ", ") + ")"
	}
	t.line("%s", first)
	for _, g := range others {
		t.line("model %s: %s: %s", g.GetGroup(), headline.Label(g), g.GetReason())
	}
	for _, r := range resp.GetRollouts() {
		t.line("%s (details: hactl rollout status %s)", describe.RolloutSummary(r), r.GetGroup())
	}
	return len(others)+len(resp.GetRollouts()) > 0
}
