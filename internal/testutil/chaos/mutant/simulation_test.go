// SPDX-License-Identifier: Apache-2.0

package mutant

import (
	"regexp"
	"strings"
	"testing"
)

const clientSide = "internal/gate/clientside/"

// sendCopies changes the gate so that it sends more copies of the attempts that meet a condition.
func sendCopies(count, condition string) []Change {
	return []Change{
		{File: clientSide + "attempt.go", Old: `"context"`, New: `"context"; "io"; "strings"`},
		{File: clientSide + "attempt.go", Old: "g.parseAhead(call)", New: `
			if dest.local == nil && req.Body != nil && ` + condition + ` {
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

// The classes of the simulation's scorecard, for Mutant.Faults.
const (
	withoutFaults = "without faults"
	withFaults    = "with faults"
	withSpares    = "with spares"
)

const (
	watchdogFile = "internal/engine/tracker/watchdog.go"
	faultFile    = "internal/engine/tracker/fault.go"
	budgetFile   = "internal/gate/attempts/budget.go"
)

// simulationMutants test the judge of the simulation. Check is the line of the scorecard that must
// catch each, in the class that Faults names.
var simulationMutants = []Mutant{
	// Requests and streams.
	{
		Name:    "never-retries",
		Faults:  withFaults,
		Check:   "a request fails beside a healthy server",
		Changes: replace(budgetFile, "maxLosses = 8", "maxLosses = 1"),
	},
	{
		Name:    "sends-each-request-twice",
		Faults:  withoutFaults,
		Check:   "a request runs three times at once",
		Changes: sendCopies("1", "!call.resuming()"),
	},
	{
		// Between gates, an unflushed stream would get a Content-Length, and break an invariant first.
		Name:   "never-flushes",
		Faults: withoutFaults,
		Check:  "time to first token, median",
		Changes: replace("internal/gate/proxy/reply.go", "return w.control.Flush()", `
			if !requestOf(w.request.Context()).FromGate() {
				return nil
			}
			return w.control.Flush()`),
	},
	{
		Name:    "ignores-priority",
		Faults:  withoutFaults,
		Check:   "time to first token of urgent requests, p90",
		Changes: replace(clientSide+"queue/priority.go", "rank := order.Rank(", "rank := 0 * order.Rank("),
	},
	{
		Name:    "resumes-four-times",
		Faults:  withSpares,
		Check:   "a request runs three times at once",
		Changes: sendCopies("3", "call.resuming()"),
	},
	{
		Name:   "resumes-from-the-start",
		Faults: withSpares,
		Check:  "a response has wrong content",
		Changes: replace("internal/gate/splice/stream.go",
			"Text:      string(s.tracks[dialect.Text].text),", `Text: " w0",`),
	},
	{
		Name:   "waits-for-the-first-probe",
		Faults: withoutFaults,
		Check:  "time to first token of a run's first stream, median",
		Changes: []Change{
			{File: clientSide + "resume.go", Old: "StreamText: g.cfg.StreamText,", New: ""},
			// A probe that runs beside the server takes only one round trip.
			{File: clientSide + "capability/prefill.go", Old: "if s.Remote {", New: "if false {"},
		},
	},
	{
		Name:    "crashes-one-more-server",
		Faults:  withFaults,
		Check:   "a request crashes more than three servers",
		Changes: replace("internal/gate/attempts/suspects.go", "r.IsCause = true", ""),
	},
	{
		Name:   "ignores-cancellation",
		Faults: withoutFaults,
		Check:  "work goes on after its client has left",
		Changes: replace(clientSide+"attempt.go",
			"call.beginAttempt(out.Context(),", "call.beginAttempt(context.WithoutCancel(out.Context()),"),
	},
	{
		Name:    "limits-keys-per-server",
		Faults:  withoutFaults,
		Check:   "a key exceeds its limit",
		Changes: replace("internal/gate/proxy/app_table.go", "cfg.APIKeys.options()", "nil"),
	},
	{
		Name:   "stutters",
		Faults: withoutFaults,
		Check:  "longest pause, median",
		Changes: replace("internal/gate/proxy/reply.go", "return w.control.Flush()", `
			if w.written > 500 && time.Now().Second()%2 == 0 {
				return nil
			}
			return w.control.Flush()`),
	},

	// Hangs.
	{
		Name:   "stays-on-a-hung-engine",
		Faults: withFaults,
		Check:  "longest pause, p99",
		Changes: replace(clientSide+"watch.go",
			"canGetSlot := terms.mayWait || terms.hasRoom", "canGetSlot := why != attempts.Stalled"),
	},
	{
		Name:   "never-restarts-a-hung-server",
		Faults: withSpares,
		Check:  "GPU time lost to hung or wrong servers",
		Changes: []Change{
			{File: watchdogFile, Old: "case !w.worked:", New: "case true:"},
			{File: watchdogFile, Old: "return state == pb.InstanceState_INSTANCE_STATE_FAILED ||", New: "return"},
		},
	},

	// Kills.
	{
		Name:    "kills-a-blocked-server",
		Faults:  withoutFaults,
		Check:   "a server that works is killed",
		Changes: replace("internal/engine/tracker/stall.go", "return 2 * t.cfg.Prefill", "return ejectAfter"),
	},
	{
		Name:   "gives-up-on-long-work",
		Faults: withoutFaults,
		// It also kills servers, but the scorecard stops at the first seed that breaks an invariant.
		Check: "a request fails without a fault",
		Changes: replace(
			"internal/engine/tracker/stall.go",
			"WorkTime = 300 * time.Second",
			"WorkTime = 30 * time.Second",
		),
	},

	// Wrong servers.
	{
		Name:    "trusts-a-wrong-server",
		Faults:  withFaults,
		Check:   "failed requests",
		Changes: replace(faultFile, "suspiciousRun = 3", "suspiciousRun = 3000"),
	},
	{
		Name:    "keeps-a-bad-version",
		Faults:  withFaults,
		Check:   "a bad version passes its bake time",
		Changes: replace("internal/primary/rollout/next.go", "slices.Contains(l.Wrong, c.NodeID)", "false"),
	},
	{
		Name:    "restarts-a-wrong-server-again-and-again",
		Faults:  withFaults,
		Check:   "GPU time lost to restarts",
		Changes: replace(faultFile, "case t.fault.restarted || t.swap.active:", "case t.swap.active:"),
	},

	// The last server.
	{
		Name:   "withholds-the-last-server",
		Faults: withFaults,
		Check:  "a request is kept from the last server",
		Changes: []Change{
			{File: clientSide + "pool/pool.go", Old: "servers = p.leastTroubled(troubled)", New: "_ = troubled"},
			{
				File: clientSide + "pool/pool.go",
				Old:  "(report.Stalled || report.Wrong) && slices.ContainsFunc(p.Servers(), p.isWorking)",
				New:  "report.Stalled || report.Wrong",
			},
		},
	},
	{
		Name:   "stalls-the-last-server",
		Faults: withoutFaults,
		Check:  "longest pause, p99",
		Changes: replace(
			clientSide+"stall.go",
			"attempt.Outputs() == 0 && report.Causes.Has(attempt.Request.ID)",
			"false",
		),
	},

	// Spares.
	{
		Name:   "shares-a-gpu",
		Faults: withSpares,
		Check:  "two servers are awake on a GPU",
		Changes: replace("internal/primary/spare/jobs.go",
			"err := c.cfg.Process.Acquire(lockCtx)", "err := lockCtx.Err()"),
	},
}

// TestSimulationCatches runs the comparison with the scorecard for each mutant.
func TestSimulationCatches(t *testing.T) {
	if !*refute {
		t.Skip("takes half an hour: run make simulate-mutants when the simulation's judge has changed")
	}
	for _, m := range simulationMutants {
		t.Run(m.Name, func(t *testing.T) {
			t.Parallel()
			err := withOverlay(t.Context(), m, func(root, overlay string) error {
				args := []string{"run", "./testcluster/simulation/seeded", "-overlay", overlay, "-timeout=30m"}
				args = append(args, "-run", "^TestScorecard$/"+m.Faults, "./testcluster/simulation", "-seeded")
				out, err := goCommand(t.Context(), root, args...)
				if err == nil || !strings.Contains(out, "worse: "+m.Check+": ") {
					t.Errorf("the line %q does not catch it: %v\n%s", m.Check, err, excerpt(out))
				}
				t.Log(strings.Join(regexp.MustCompile(`worse: .*`).FindAllString(out, -1), "\n"))
				return nil
			})
			if err != nil {
				t.Error(err)
			}
		})
	}
}
