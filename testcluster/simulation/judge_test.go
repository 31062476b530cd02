// SPDX-License-Identifier: Apache-2.0

package simulation

import (
	"fmt"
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
	for _, v := range judgeHealth(gated) {
		report(v.rule, v.job, "%s", v.text)
	}
	healthy := gated.healthy()
	onlyLongPrompt := gated.healthyWithout(func(j job) bool { return j.blocks > 0 })
	onlyToolCalls := gated.healthyWithout(func(j job) bool { return j.toolCall > 0 })
	for id, j := range gated.jobs {
		got, direct := gated.results[id], twin.results[id]
		if j.fatal {
			continue
		}
		for i, c := range got.calls {
			switch {
			case c.spoiled: // judgeHealth limits how many are
			case c.err == nil && c.text != j.answer(0, j.tokens):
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
		// Without counters, nothing tells the first long silence of a server from a hang.
		mayLookHung := gated.engine.kind != vllmServer && gated.longestSilence >= 5*s
		switch {
		case healthy && mayLookHung && got.runs == 2:
		case (healthy || onlyToolCalls && j.toolCall == 0) && got.runs != 1:
			report("ran more than once", id, "%d runs without a fault", got.runs)
		case (onlyLongPrompt || onlyToolCalls) && got.runs > gated.maxRuns(j):
			report("more than one second attempt", id, "%d runs", got.runs)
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

// maxRuns is how often a job may run beside a long prompt or a tool call. A stream must leave each
// server that the long prompt stalls, so it may run once more than that.
func (r *run) maxRuns(j job) int {
	longPrompt := slices.IndexFunc(r.jobs, func(other job) bool { return other.blocks > 0 })
	if longPrompt < 0 || j.blocks > 0 || !j.stream {
		return 2
	}
	return max(2, 1+r.results[longPrompt].runs)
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

// healthyWithout reports whether some jobs are the only disturbance.
func (sc *scenario) healthyWithout(disturbs func(job) bool) bool {
	without := *sc
	without.jobs = slices.DeleteFunc(slices.Clone(sc.jobs), disturbs)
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
