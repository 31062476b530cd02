// SPDX-License-Identifier: Apache-2.0

package simulation

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"slices"
	"time"
)

const (
	// tolerance is how much longer than directly a client may wait, besides two round trips.
	tolerance     = 1.1
	minThroughput = 0.95
	// maxVariants is how often a scenario is run until the gates count as worse. A few milliseconds
	// decide whether long requests share a server, so the judge compares means.
	maxVariants = 16
	minVariants = 4
	// standardErrors is by how many of those a mean must exceed its limit to be more than chance.
	standardErrors = 3
	// holdTime is how long gates keep a request while no server works.
	holdTime = 30 * s
)

// figure is one thing that clients feel, in one variant of a scenario. Less is better.
type figure struct {
	gated  float64
	direct float64
	limit  float64
	// example is the job that exceeds its own limit most, for the times that jobs have.
	example int
}

func (f figure) excess() float64 { return f.gated - f.limit }

// subject names a figure.
type subject struct {
	rule  string
	whose string
}

const longerPause = "a longer pause"

// feelings are the times that a client notices about a job that got its answer.
var feelings = []struct {
	rule        string
	streamsOnly bool
	of          func(*result) time.Duration
}{
	{"a later first token", true, (*result).timeToFirstToken},
	{longerPause, true, (*result).longestPause},
	{"a longer wait", false, func(r *result) time.Duration { return r.last().ended - r.calls[0].began }},
}

// hasWholeWait reports whether a job got its answer, or has waited for an unstreamed one until its
// timeout. Without those, the run with more timeouts would drop its longest waits, and seem faster.
func (r *result) hasWholeWait(j job) bool {
	return r.answered() || !j.stream && errors.Is(r.last().err, errTimedOut)
}

// timeToFirstToken counts only the response that the client could use.
func (r *result) timeToFirstToken() time.Duration { return r.last().firstToken - r.calls[0].began }

// longestPause includes the time from a broken stream to its repetition.
func (r *result) longestPause() time.Duration {
	if first := r.calls[0]; len(r.calls) > 1 && first.text != "" {
		return max(r.last().firstToken-first.lastToken, r.last().longestPause)
	}
	return r.last().longestPause
}

// judgeFigures returns the first figures that prove to be worse than in the twin. repeat runs another
// variant of the scenario.
func judgeFigures(gated, twin *run, repeat func(variant uint64) (gated, twin *run)) (all []violation) {
	// Keep measuring the figures that are above their limits, until it is clear whether by chance.
	doubtful := map[subject][]figure{}
	for name, f := range compare(gated, twin) {
		if f.excess() > 0 && applies(name.rule) {
			doubtful[name] = []figure{f}
		}
	}
	for variant := uint64(1); len(doubtful) > 0 && len(all) == 0; variant++ {
		figures := compare(repeat(variant))
		for name := range doubtful {
			doubtful[name] = append(doubtful[name], figures[name])
			worse, decided := decide(doubtful[name])
			if worse {
				mean, _ := summarize(doubtful[name])
				text := fmt.Sprintf("%s: %.3f, and %.3f directly (the limit is %.3f)",
					name.whose, mean.gated, mean.direct, mean.limit)
				all = append(all, violation{name.rule, text, doubtful[name][0].example})
			}
			if decided {
				delete(doubtful, name)
			}
		}
	}
	return all
}

// decide reports whether the variants so far show that a figure exceeds its limit, and whether they
// are enough to tell. Only all of them can show an excess: a time often has just two values, one step
// apart, so a few runs can agree by chance and have no standard error.
func decide(figures []figure) (worse, decided bool) {
	mean, standardError := summarize(figures)
	excess := mean.excess()
	if len(figures) < minVariants {
		return false, excess <= 0
	}
	progress := float64(len(figures)) / maxVariants
	byChance := excess <= standardErrors*standardError*progress
	complete := len(figures) == maxVariants
	return complete && !byChance, complete || byChance
}

// summarize returns the mean of figures, and the standard error of its distance from the limit.
func summarize(figures []figure) (mean figure, standardError float64) {
	count := float64(len(figures))
	for _, f := range figures {
		mean.gated += f.gated / count
		mean.direct += f.direct / count
		mean.limit += f.limit / count
	}
	squares := 0.0
	for _, f := range figures {
		deviation := f.excess() - mean.excess()
		squares += deviation * deviation
	}
	return mean, math.Sqrt(squares / max(1, count-1) / count)
}

// compare returns all figures of one variant.
func compare(gated, twin *run) map[subject]figure {
	figures := map[subject]figure{}
	if gated.crashesBeyondTwin(twin) {
		return figures // the two runs had different faults
	}
	for _, key := range keyNames {
		jobs := gated.jobsOf(key)
		urgent := only(jobs, func(id int) bool { return gated.jobs[id].priority < 0 })
		compareTimes(figures, "the requests of "+key, jobs, gated, twin)
		compareTimes(figures, "the urgent requests of "+key, urgent, gated, twin)
		figures[subject{"more timeouts", key}] = compareTimeouts(jobs, gated, twin)
	}
	figures[subject{"more crashes", "all servers"}] = compareCrashes(gated, twin)
	if gated.blackout || twin.blackout {
		figures[subject{"more failures", "all requests"}] = compareFailures(gated, twin)
	}
	if !gated.healthy() {
		return figures
	}

	compareTimes(figures, "the very first request", []int{gated.firstJob()}, gated, twin)
	if len(gated.tokens) > 0 && len(twin.tokens) > 0 {
		// The last tenth depends on which request happens to be last.
		count := min(len(gated.tokens), len(twin.tokens)) * 9 / 10
		if gated.lastTurn >= count/2 {
			// A long request that has waited for its turn ends late, when nothing fills the other seats.
			count = min(count, gated.lastTurn)
		}
		direct := twin.tokens[count].Seconds()
		figures[subject{"low throughput", "seconds for the same tokens"}] = figure{
			gated:  gated.tokens[count].Seconds(),
			direct: direct,
			limit:  direct/minThroughput + max(gated.rampUp(), gated.keyLookup()).Seconds(),
		}
	}
	return figures
}

// rampUp is how much later than directly the servers may be full for the first time. A request that
// has waited at its gate opens its connection only then. Gates that share out an unknown capacity
// see free seats only when the gauges show them.
func (sc *scenario) rampUp() (longest time.Duration) {
	applications := map[application]bool{}
	for _, c := range sc.clients {
		applications[c.application()] = true
		longest = max(longest, 2*sc.roundTrip(c.jobs[0]))
	}
	switch {
	case sc.seatsMissAStep():
		return longest + sc.engine.step // only responses show that requests take a single batch
	case sc.engine.declared:
		return longest
	case len(applications) > 1:
		return longest + sc.engine.lag
	default:
		return 0 // no request waits at a gate
	}
}

// keyLookup is the round trip in which an application gate learns the name of a key. Only requests
// whose limits depend on that name need to wait for it.
func (sc *scenario) keyLookup() (longest time.Duration) {
	for _, c := range sc.clients {
		if _, limited := sc.limits[c.key]; limited {
			longest = max(longest, sc.roundTrip(c.jobs[0]))
		}
	}
	return longest
}

// compareTimes adds the mean of each feeling over those jobs that have a whole wait in both runs.
func compareTimes(figures map[subject]figure, whose string, jobs []int, gated, twin *run) {
	healthy := gated.healthy()
	for _, feeling := range feelings {
		var each []figure
		for _, id := range jobs {
			got, direct := &gated.results[id], &twin.results[id]
			j := gated.jobs[id]
			streamsText := j.stream && j.tokens > 0
			// Other rules judge failures.
			bothWaited := got.hasWholeWait(j) && len(got.calls) == 1 && direct.hasWholeWait(j)
			if !bothWaited || feeling.streamsOnly && !streamsText {
				continue
			}
			allowance := 2*gated.roundTrip(id) + min(got.unavoidable, feeling.of(got))
			// After a fault, the remaining servers are in the middle of a step more often. So is the
			// server that a conversation stays on for its cached prompt.
			if !healthy || gated.jobs[id].conversation > 0 {
				allowance += gated.engine.step
			}
			if healthy && gated.seatsMissAStep() && got.metFullPool {
				allowance += gated.engine.step
			}
			if got.disturbed > 0 && streamsText && twin.omitsSecondPrompt(id, feeling.rule) {
				allowance += direct.last().firstToken - direct.last().began
			}
			each = append(each, figure{
				gated:   feeling.of(got).Seconds(),
				direct:  feeling.of(direct).Seconds(),
				limit:   tolerance*feeling.of(direct).Seconds() + allowance.Seconds(),
				example: id,
			})
		}
		if len(each) == 0 {
			continue
		}
		mean, _ := summarize(each)
		worst := slices.MaxFunc(each, func(a, b figure) int { return cmp.Compare(a.excess(), b.excess()) })
		mean.example = worst.example
		figures[subject{feeling.rule, "seconds for " + whose}] = mean
	}
}

// omitsSecondPrompt reports whether a figure of the twin lacks the time in which the next server gets
// and reads a prompt. A request that fails without output spends it before its stream begins. Under an
// exact rate, broken streams are not repeated, so only those that were spared are compared.
func (r *run) omitsSecondPrompt(id int, rule string) bool {
	if r.limits[r.clientOf(id).key].exactRate {
		return true
	}
	return rule == longerPause && r.results[id].failedWithoutOutput()
}

// seatsMissAStep reports whether a seat is empty for one step between two requests. A declared
// capacity lets a request go only when another has ended, and the twin ignores it on vLLM.
func (sc *scenario) seatsMissAStep() bool { return sc.engine.declared && sc.engine.kind == vllmServer }

// missedSteps is the most that this delays a request: one step for each that shares its seat.
func (sc *scenario) missedSteps() time.Duration {
	pending := 0
	for _, c := range sc.clients {
		pending += c.concurrency
	}
	seats := sc.engine.seats * (len(sc.hosts) - sc.spares.count)
	if !sc.healthy() || !sc.seatsMissAStep() || pending <= seats {
		return 0
	}
	return sc.engine.step * time.Duration(pending) / time.Duration(seats)
}

func compareTimeouts(jobs []int, gated, twin *run) (f figure) {
	missed := gated.missedSteps()
	for _, id := range jobs {
		if got := gated.results[id]; errors.Is(got.calls[0].err, errTimedOut) && got.unavoidable == 0 {
			f.gated++
		}
		direct := twin.results[id].calls[0]
		timeout := twin.clientOf(id).idleTimeout
		justInTime := timeout > 0 && direct.firstToken-direct.began+missed > timeout-twin.haste
		if direct.err != nil || direct.spoiled || justInTime {
			f.direct++
		}
	}
	f.limit = tolerance * f.direct
	return f
}

// compareFailures counts the calls that have failed, apart from those that crash servers.
// judgeHealth limits how many get their error from a wrong server.
func compareFailures(gated, twin *run) (f figure) {
	// A fatal request that waits in a long queue outlasts a restart, and takes its bystanders to a third
	// server. Gates give it its turn sooner, and can then stop it only together with them.
	crashes := compareCrashes(gated, twin)
	stoppedSooner := crashes.gated < crashes.direct

	for id, j := range gated.jobs {
		if j.fatal {
			continue
		}
		for _, got := range gated.results[id].calls {
			stoppedWithIt := stoppedSooner && got.lostServers >= len(gated.hosts)
			if got.failed() && !got.spoiled && !stoppedWithIt && !twin.waitsThroughOutage(id, got) {
				f.gated++
				f.example = id
			}
		}
		for _, direct := range twin.results[id].calls {
			if direct.failed() || twin.savedByBackoff(direct) {
				f.direct++
			}
		}
	}
	f.limit = f.direct
	return f
}

// savedByBackoff reports whether a call of the twin has ended only because an SDK paused before it
// took a fatal request to the last server. Gates resend at once, as each bystander needs.
func (r *run) savedByBackoff(c call) bool {
	pauses := 500 * ms
	if len(r.hosts) > 2 {
		pauses += s
	}
	margin := r.blackoutAt - c.ended
	justInTime := r.blackout && margin.Abs() <= pauses+sampleInterval
	return justInTime && c.err == nil && slices.ContainsFunc(r.jobs, func(j job) bool { return j.fatal })
}

// waitsThroughOutage reports whether a job's call through a gate has waited for the hold time in vain,
// and the twin's has succeeded by waiting even longer. An SDK is slow to notice a dead connection.
func (r *run) waitsThroughOutage(id int, gated call) bool {
	direct := r.results[id].calls[0]
	waited := gated.ended - gated.began
	gaveUp := !gated.servable && waited >= holdTime
	return gaveUp && r.hasOutages(id) && !direct.failed() && direct.ended-direct.began > waited
}

// twinStopsSooner reports whether the twin may try a fatal job less than three times. No SDK retries
// a stream, and a failing link uses up its tries. A gate must go on in both cases, because at the
// first crash nothing tells the cause from a bystander.
func (sc *scenario) twinStopsSooner(id int) bool { return sc.jobs[id].stream || sc.hasOutages(id) }

// crashesBeyondTwin reports whether more servers have crashed than in the twin for that reason.
func (r *run) crashesBeyondTwin(twin *run) bool {
	for id := range r.jobs {
		if r.twinStopsSooner(id) && r.results[id].crashed > twin.results[id].crashed {
			return true
		}
	}
	return false
}

func compareCrashes(gated, twin *run) (f figure) {
	for id := range gated.jobs {
		if !gated.twinStopsSooner(id) {
			f.gated += float64(gated.results[id].crashed)
			f.direct += float64(twin.results[id].crashed)
		}
	}
	f.limit = f.direct
	return f
}

// firstJob returns the job that was sent first.
func (r *run) firstJob() (first int) {
	for id, result := range r.results {
		if result.calls[0].began < r.results[first].calls[0].began {
			first = id
		}
	}
	return first
}

func only(ids []int, match func(id int) bool) []int {
	return slices.DeleteFunc(slices.Clone(ids), func(id int) bool { return !match(id) })
}
