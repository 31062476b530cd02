// SPDX-License-Identifier: Apache-2.0

package simulation

import (
	"fmt"
	"slices"
	"strings"
)

const (
	sampleInterval = 250 * ms
	// maxNeglect is how long a request may wait beside a free seat, plus the age of the gauges and
	// four round trips.
	maxNeglect = 3 * s
	// maxStuck is the same for a request on an engine or a host that has stopped.
	maxStuck = 10 * s
	// stallNotice is how long a silence must last to be more than a slow step.
	stallNotice = 5 * s
	// lossNotice is the same for a host: the time until the next poll, and until that is late.
	lossNotice = s
	// sdkTries is how often an SDK sends a request.
	sdkTries = 3
	// emptyStreamTries is how many servers a stream without output may lose. No SDK retries it, but a
	// bystander of the first crash must finish.
	emptyStreamTries = 2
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
		outages := len(gated.sites[gated.clientOf(id).site].outages)
		if got.crashed-min(got.crashedUnseen, outages) > gated.maxCrashes(id) {
			report("crashed too many servers", id, "%d", got.crashed)
		}
		if j.fatal {
			continue
		}
		for i, c := range got.calls {
			switch {
			case c.spoiled: // judgeHealth limits how many are
			case c.err == nil && c.text != j.answer(0, j.tokens):
				report("wrong content", id, "got %q", c.text)
			case !c.failed():
			case c.mayBeFatal(j):
			case gated.lostWithItsVersion(id, c):
			case c.servable:
				report("failed beside a healthy server", id, "%v", c.err)
			case gated.blackout && gated.crashesBeyondTwin(twin):
			case twin.cutOff && gated.spares.count > 0: // judgeSpares knows whether one could come
			case twin.blackout, gated.blackout && c.lostServers >= len(gated.hosts):
				// Which requests meet a blackout is chance, so compareFailures counts them over several runs.
			case direct.calls[min(i, len(direct.calls)-1)].err == nil:
				report("failed, but succeeds directly", id, "%v", c.err)
			}
		}
		// Without counters, nothing tells the first long silence of a server from a hang.
		mayLookHung := gated.engine.kind != vllmServer && gated.longestSilence >= 5*s
		switch {
		case healthy && mayLookHung && got.runs == 2:
		case (healthy || onlyToolCalls && j.toolCall == 0) && got.runs > 1:
			report("ran more than once", id, "%d runs without a fault", got.runs)
		case (onlyLongPrompt || onlyToolCalls) && got.runs > gated.maxRuns(j):
			report("more than one second attempt", id, "%d runs", got.runs)
		case got.runs > gated.justifiedRuns(id, mayLookHung):
			report("ran again without a reason", id, "%d runs, and %d directly", got.runs, direct.runs)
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

// maxCrashes is how many servers a fatal job may bring down. It has no output before it does. If its
// link fails, its gate may blame that for one of the losses.
func (sc *scenario) maxCrashes(id int) int {
	if sc.jobs[id].stream && !sc.hasOutages(id) {
		return emptyStreamTries
	}
	return sdkTries
}

// mayBeFatal reports whether a job's call has lost so many servers that nothing tells it from the cause.
func (c *call) mayBeFatal(j job) bool {
	return c.lostServers >= sdkTries || j.stream && c.text == "" && c.lostServers >= emptyStreamTries
}

// lostWithItsVersion reports whether a change of address has cut a stream whose model version had no
// server left when that became evident.
func (r *run) lostWithItsVersion(id int, c call) bool {
	cutsIt := func(o outage) bool {
		wasRunning := c.firstToken < o.at+s && o.at < c.ended
		return o.kind == newAddress && wasRunning && r.rolledOut < o.at+o.length+tcpRecovery(o)+maxNeglect
	}
	versionIsGone := c.began < r.rolledOut && r.rolledOut <= c.ended
	return c.text != "" && versionIsGone && slices.ContainsFunc(r.sites[r.clientOf(id).site].outages, cutsIt)
}

// justifiedRuns is how often a job may run: once for each call, and once more for each disturbance.
func (r *run) justifiedRuns(id int, mayLookHung bool) int {
	got := r.results[id]
	runs := len(got.calls) + got.disturbed + got.queueRaces + len(r.sites[r.clientOf(id).site].outages)
	for _, f := range r.faults {
		// A host that returns gets the attempts that were on their way to it.
		if back := f.at + f.length; f.kind == hangHost && got.calls[0].began < back && back < got.lastEnded {
			runs++
		}
	}
	if r.jobs[id].toolCall > 0 {
		return 2 * runs // it falls silent each time
	}
	if mayLookHung {
		runs++
	}
	return runs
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

// healthyWithout reports whether some jobs are the only disturbance.
func (sc *scenario) healthyWithout(disturbs func(job) bool) bool {
	without := *sc
	without.jobs = slices.DeleteFunc(slices.Clone(sc.jobs), disturbs)
	return without.healthy()
}

// tell returns the events of a job and of the servers, or everything, with the logs of the gates.
func (r *run) tell(job int, everything bool) string {
	const maxLines = 60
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
