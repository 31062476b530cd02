// SPDX-License-Identifier: Apache-2.0

package inference

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/hastate/hastate/internal/testutil/refdoc"
)

const referenceIntro = "# Inference paths\n\n" +
	"A fleet's gates [pass](../gate.md#routing) these requests without any setting.\n" +
	"`*` matches one segment, and a final `**` one or more. GET includes HEAD, and each path allows OPTIONS.\n"

func TestReferenceDocs(t *testing.T) {
	refdoc.Check(t, "../../../docs/reference/inference-paths.md", referenceIntro+
		section("Stateless", "Any server with the model can answer these, and they may run twice.", stateless)+
		section("Bound to a server", "These keep state on one server or describe it, so they go to the primary.\n"+
			"[Some are balanced](routing.md#the-choice-of-a-server), depending on their content.", bound)+
		section("Without a slot", "These never wait in the gate's queue while the servers are full.", slotless)+
		section("Unless a model has the path", "This goes to the primary. If a model lists it among its\n"+
			"[own paths](routing.md#own-paths), other models get it only at their base URL.", unlessOwned)+
		section("Health checks", "Those over HTTP need no key. `HEAD /` is one too.", health)+
		section("The web page of llama.cpp", "With the preset `llamacpp`, these need no key.", page))
}

func section(title, intro string, paths knownPaths) string {
	var lines []string
	for _, r := range slices.Concat(slices.Collect(maps.Values(paths))...) {
		lines = append(lines, fmt.Sprintf("%-4s /%s\n", r.method, strings.Join(r.segments, "/")))
	}
	slices.Sort(lines)
	return fmt.Sprintf("\n## %s\n\n%s\n\n```text\n%s```\n", title, intro, strings.Join(lines, ""))
}
