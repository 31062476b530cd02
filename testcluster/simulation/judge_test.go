// SPDX-License-Identifier: Apache-2.0

package simulation

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"
)

const (
	sampleInterval = 250 * ms
	// maxNeglect is how long a request may wait beside a free seat, plus the age of the gauges and
	// four round trips.
	maxNeglect = 3 * s
	// maxStuck is the same for a request on an engine or a host that has stopped.
	maxStuck      = 10 * s
	minThroughput = 0.95
	// maxVariants is how often a scenario is run until the gates count as slower. A few
	// milliseconds decide whether long requests share a server, so speeds are compared by their
	// means.
	maxVariants = 16
	// logLine is the job of a line that a gate has logged.
	logLine = -2
)

// tcpRecovery is how long after an outage TCP may still deliver nothing: it doubles its timeouts,
// and a connection from an old address shows that it is dead only by its silence.
func tcpRecovery(o outage) time.Duration {
	if o.kind == newAddress {
		return 15 * s
	}
	return o.length + s
}

// servable reports whether a client can reach a healthy server. If model is not nil, that must have
// a seat for it. In a rollout each conversation belongs to one version, so both need a seat.
func (r *run) servable(c client, model *string) bool {
	byVersion := map[string]bool{}
	for _, e := range r.engines {
		e.change(func() {
			if e.serves() {
				byVersion[e.version] = byVersion[e.version] || model == nil || e.hasSeat(*model)
			}
		})
	}
	return !r.down(r.sites[c.site], tcpRecovery) &&
		len(byVersion) > 0 &&
		!slices.Contains(slices.Collect(maps.Values(byVersion)), false)
}

// sampleWaits measures for how long requests are on no working server while one could start them.
func (r *run) sampleWaits() {
	working, stopped := map[int]bool{}, map[int]bool{}
	anyUp, anyReachable, verifying := false, false, false
	for _, e := range r.engines {
		e.change(func() {
			anyReachable = anyReachable || e.http != nil && !e.unreachable
			anyUp, verifying = anyUp || e.http != nil, verifying || time.Since(e.asked) < s
			for _, q := range slices.Concat(e.running, e.waiting) {
				if e.stopped.IsZero() && !e.unreachable {
					working[q.id] = true
				} else {
					stopped[q.id] = stopped[q.id] || e.hung || e.unreachable
					working[q.id] = working[q.id] || !e.hung && !e.unreachable // a long prompt ends by itself
				}
			}
		})
	}
	free := make([]bool, len(r.clients))
	for i, c := range r.clients {
		free[i] = r.servable(c, &r.jobs[c.jobs[0]].model)
	}
	r.change(func() {
		r.blackout, r.cutOff = r.blackout || !anyUp, r.cutOff || !anyReachable
		for id := range r.results {
			switch w := &r.results[id]; {
			case !w.pending || working[id] || !free[r.jobs[id].client]:
				w.neglected, w.stuck = 0, 0
			case verifying && r.jobs[id].stream && w.runs > 0: // its gate is checking the prompt of its continuation
			case stopped[id]:
				w.stuck += sampleInterval
				w.longestStuck = max(w.longestStuck, w.stuck)
			default:
				w.neglected += sampleInterval
				w.longest = max(w.longest, w.neglected)
			}
		}
	})
}

// violation is a broken rule. job is an example, or -1.
type violation struct {
	rule, text string
	job        int
}

// judgeRequests returns the first violation of each rule for single requests.
func judgeRequests(gated, twin *run) (all []violation) {
	report := func(rule string, job int, format string, args ...any) {
		if !slices.ContainsFunc(all, func(v violation) bool { return v.rule == rule }) {
			all = append(all, violation{rule, fmt.Sprintf(format, args...), job})
		}
	}
	healthy := gated.healthy()
	for id, j := range gated.jobs {
		got, direct := gated.results[id], twin.results[id]
		if j.fatal {
			continue
		}
		for i, c := range got.calls {
			switch {
			case c.err == nil && c.text != words(0, j.tokens):
				report("wrong content", id, "got %q", c.text)
			case c.err == nil:
			case c.servable:
				report("failed beside a healthy server", id, "%v", c.err)
			case twin.cutOff && gated.spares.count > 0: // judgeSpares knows whether one could come
			case direct.calls[min(i, len(direct.calls)-1)].err == nil && !twin.blackout:
				// Which requests meet a blackout is chance.
				report("failed, but succeeds directly", id, "%v", c.err)
			}
		}
		if healthy && got.runs != 1 {
			report("ran more than once", id, "%d runs without a fault", got.runs)
		} else if gated.onlyLongPrompt() && got.runs > 2 {
			report("more than one spare attempt", id, "%d runs", got.runs)
		}
		slack := gated.engine.lag + 8*gated.sites[gated.clients[j.client].site].delay
		if got.longest > maxNeglect+slack {
			report("waited beside a free seat", id, "for %v", got.longest)
		}
		if got.longestStuck > maxStuck+slack {
			report("stayed on a hung server", id, "for %v", got.longestStuck)
		}
	}
	return all
}

// judge also compares the speeds. repeat runs another variant of the scenario.
func judge(gated, twin *run, repeat func(variant uint64) (gated, twin *run)) []violation {
	all := judgeRequests(gated, twin)
	if !gated.healthy() {
		return all
	}
	allGated, allTwins := []*run{gated}, []*run{twin}
	for variant := uint64(1); variant < maxVariants && len(compareSpeed(allGated, allTwins)) > 0; variant++ {
		gated, twin := repeat(variant)
		allGated, allTwins = append(allGated, gated), append(allTwins, twin)
	}
	return append(all, compareSpeed(allGated, allTwins)...)
}

func compareSpeed(gated, twins []*run) (all []violation) {
	sc := gated[0].scenario
	ratio := float64(mean(twins, (*run).timeForTokens)) / float64(mean(gated, (*run).timeForTokens))
	if ratio < minThroughput {
		all = append(all, violation{"low throughput", fmt.Sprintf("%.2f of the twin's", ratio), -1})
	}
	for name, urgentOnly := range map[string]bool{"requests": false, "urgent requests": true} {
		wait := func(r *run) time.Duration { return r.meanWait(urgentOnly) }
		got, direct := mean(gated, wait), mean(twins, wait)
		if sc.lone() && got > direct+direct/10+4*sc.sites[sc.clients[0].site].delay {
			all = append(all, violation{
				"a lone client waited longer",
				fmt.Sprintf("its %s took %v on average, and %v directly", name, got, direct),
				-1,
			})
		}
	}
	return all
}

func mean(runs []*run, of func(*run) time.Duration) (sum time.Duration) {
	for _, r := range runs {
		sum += of(r)
	}
	return sum / time.Duration(len(runs))
}

// onlyLongPrompt reports whether a long prompt is the only disturbance.
func (sc *scenario) onlyLongPrompt() bool {
	without := *sc
	without.jobs = slices.DeleteFunc(slices.Clone(sc.jobs), func(j job) bool { return j.blocks > 0 })
	return without.healthy()
}

// timeForTokens is when the servers had produced nine tenths of all tokens. The rest depends on
// which request happens to be last.
func (r *run) timeForTokens() time.Duration { return r.tokens[len(r.tokens)*9/10] }

func (r *run) meanWait(urgentOnly bool) time.Duration {
	var sum, count time.Duration
	for id, result := range r.results {
		if !urgentOnly || r.jobs[id].priority < 0 {
			sum, count = sum+result.calls[0].ended-result.calls[0].began, count+1
		}
	}
	return sum / max(1, count)
}

// tell returns the events of a job and of the servers, or everything, with the logs of the gates.
func (r *run) tell(job int, everything bool) string {
	const maxLines = 16
	var lines []string
	for _, l := range r.story {
		if l.job == job || l.job == -1 || everything && l.job == logLine {
			lines = append(lines, fmt.Sprintf("  %v: %s", l.at.Round(ms), l.text))
		} else if everything {
			lines = append(lines, fmt.Sprintf("  %v: job %d %s", l.at.Round(ms), l.job, l.text))
		}
	}
	if !everything && len(lines) > maxLines {
		lines = append(lines[:maxLines], "  ...")
	}
	return strings.Join(lines, "\n")
}
