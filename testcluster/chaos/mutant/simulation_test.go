// SPDX-License-Identifier: Apache-2.0

package mutant

import (
	"regexp"
	"strings"
	"testing"

	"github.com/hastate/hastate/internal/testutil/exhaustive"
)

const clientSide = "gate/internal/clientside/"

// sendCopies changes the gate so that it sends more copies of the attempts that meet a condition.
func sendCopies(count, condition string) []Change {
	return []Change{
		{File: clientSide + "attempt.go", Old: `"fmt"`, New: `"fmt"; "io"`},
		{File: clientSide + "attempt.go", Old: "g.parseAhead(call)", New: `
			if dest.local == nil && ` + condition + ` {
				body, _ := io.ReadAll(req.Body)
				req.Body = io.NopCloser(strings.NewReader(string(body)))
				for range ` + count + ` {
					extra := req.Clone(req.Context())
					extra.Body = io.NopCloser(strings.NewReader(string(body)))
					go func() {
						if res, err := g.cfg.Peers.HTTP1.RoundTrip(extra); err == nil {
							_, _ = io.Copy(io.Discard, res.Body)
						}
					}()
				}
			}
			g.parseAhead(call)`},
	}
}

func replace(file, old, text string) []Change { return []Change{{File: file, Old: old, New: text}} }

// brokenGates test the judge of the simulation. Check is the rule that must catch each.
var brokenGates = []Mutant{
	{
		Name:    "never-retries",
		Check:   "failed beside a healthy server",
		Changes: replace("gate/internal/attempts/budget.go", "maxLosses = 8", "maxLosses = 1"),
	},
	{
		Name:    "sends-each-request-twice",
		Check:   "ran more than once",
		Changes: sendCopies("1", "!call.resuming()"),
	},
	{
		Name:    "never-flushes",
		Check:   "a later first token",
		Changes: replace("gate/reply.go", "return w.control.Flush()", "return nil"),
	},
	{
		Name:    "ignores-priority",
		Check:   "a later first token",
		Changes: replace(clientSide+"priority.go", "rank := order.Rank(", "rank := 0 * order.Rank("),
	},
	{
		Name:    "resumes-four-times",
		Check:   "ran again without a reason",
		Changes: sendCopies("3", "call.resuming()"),
	},
	{
		Name:  "waits-for-the-first-probe",
		Check: "a later first token",
		Changes: []Change{
			{File: clientSide + "resume.go", Old: "StreamText: g.cfg.StreamText,", New: ""},
			// A probe that runs beside the server takes one round trip, and the judge allows two.
			{File: clientSide + "prefill.go", Old: "if dest.local == nil {", New: "if false {"},
		},
	},
	{
		Name:  "crashes-one-more-server",
		Check: "crashed too many servers",
		Changes: []Change{
			{File: "gate/internal/attempts/budget.go", Old: "maxCrashes = 3", New: "maxCrashes = 4"},
			{File: "gate/internal/attempts/budget.go", Old: "StreamCrashes = 2", New: "StreamCrashes = 3"},
		},
	},
	{
		Name:  "ignores-cancellation",
		Check: "ran after its client had left",
		Changes: replace(clientSide+"attempt.go",
			"call.beginAttempt(out.Context(),", "call.beginAttempt(context.WithoutCancel(out.Context()),"),
	},
	{
		Name:    "limits-keys-per-server",
		Check:   "a key exceeded its limit",
		Changes: replace("gate/app_table.go", "cfg.APIKeys.options()", "nil"),
	},
	{
		Name:  "stutters",
		Check: "a longer pause",
		Changes: replace("gate/reply.go", "return w.control.Flush()", `
			if w.written > 500 && time.Now().Second()%2 == 0 {
				return nil
			}
			return w.control.Flush()`),
	},
}

// TestSimulationCatches runs CI's seeds with each broken gate, until the right rule has caught it.
func TestSimulationCatches(t *testing.T) {
	if !*refute {
		t.Skip("takes minutes: run make simulate-mutants when the simulation's judge has changed")
	}
	t.Setenv(exhaustive.Variable, "ci")
	for _, m := range brokenGates {
		t.Run(m.Name, func(t *testing.T) {
			err := withOverlay(t.Context(), m, func(root, overlay string) error {
				out, err := goCommand(t.Context(), root, "test", "-overlay", overlay, "-vet=off", "-ldflags=-w",
					"-failfast", "-run", "^TestSimulation$", "./testcluster/simulation", "-rule", m.Check)
				if err == nil || !strings.Contains(out, m.Check+": ") {
					t.Errorf("no seed breaks the rule %q: %v\n%s", m.Check, err, excerpt(out))
				}
				t.Log(regexp.MustCompile(`SEED=\d+|`+m.Check+`: .*`).FindAllString(out, 2))
				return nil
			})
			if err != nil {
				t.Error(err)
			}
		})
	}
}
