// SPDX-License-Identifier: Apache-2.0

package simulation

import (
	"fmt"
	"slices"
	"time"

	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/process/child"
)

const (
	// maxSilence is how long a server without counters may compute without any output.
	maxSilence = 10 * time.Minute
	// maxIdleSilence is the same for one that is known not to compute.
	maxIdleSilence = 2 * time.Minute
	// maxHang is how long a server may hang until its node must have restarted it.
	maxHang = maxSilence + 2*time.Minute
	// detectionTime is how long a wrong server may keep its share of the requests.
	detectionTime = time.Minute
	// telltaleAnswers is how many requests it must get until its answers show that.
	telltaleAnswers = 3
	// maxWrongPercent is the share that it must stay under after that.
	maxWrongPercent = 5
	// maxFutileRestarts is how often a server may be restarted although that does not cure it.
	maxFutileRestarts = 2
)

// observe records a violation that is evident at once.
func (r *run) observe(rule string, job int, format string, args ...any) {
	text := fmt.Sprintf("at %v: ", r.now().Round(ms)) + fmt.Sprintf(format, args...)
	r.change(func() { r.observed = append(r.observed, violation{rule, text, job}) })
}

// kill restarts a server for its node, and checks that there was a reason.
func (r *run) kill(e *engine, why string) {
	var justified bool
	e.change(func() { justified = e.stall.hangs() || e.defect.kind != "" || e.exceedsSilence() })
	if !e.stop() {
		return
	}
	r.note(-1, "%s is killed: %s", e.name, why)
	crashLoops := false
	r.change(func() {
		r.kills[e.name]++
		crashLoops = r.kills[e.name] >= child.DefaultCrashes
	})
	if !justified {
		r.observe("killed a server that works", -1, "%s: %s", e.name, why)
	}

	pause := time.Duration(0)
	if crashLoops {
		pause = child.DefaultWindow
	}
	r.tasks.Go(func() { e.startAfter(pause + r.engine.restart) })
}

// exceedsSilence reports whether a server without counters has had work, and has sent no output,
// for longer than its timeouts allow. It needs mu.
func (e *engine) exceedsSilence() bool {
	waitsLong := func(q *sequence) bool { return time.Since(q.arrived) >= maxSilence-healthInterval }
	return e.run.engine.kind != vllmServer &&
		time.Since(e.outputAt) >= maxSilence-healthInterval &&
		slices.ContainsFunc(e.requests, waitsLong)
}

// awaitRestart waits until a hung server's process has exited. After limit, it restarts the server
// itself.
func (r *run) awaitRestart(e *engine, limit time.Duration) {
	_ = retry.SleepOrWake(r.ctx, limit, e.process())
	var st stall
	e.change(func() { st = e.stall })
	if !st.hangs() {
		return
	}
	if r.isProven(st) {
		r.observe("a hung server was not restarted", -1, "%s has hung for %v", e.name, limit)
	}
	r.tasks.Go(func() { e.restart(r.engine.restart) })
}

// isProven reports whether a node can know that its server hangs.
func (r *run) isProven(st stall) bool {
	if r.engine.kind != speechServer {
		// Without a canary that is sure to reach it, only a request can reveal a hung engine.
		return st.met || r.engine.rankCount() == 1
	}
	// Without any canary, requests must have waited for longer than one may take.
	if r.engine.container {
		return st.heldFor > maxSilence+maxStuck
	}
	return st.heldFor > maxIdleSilence+maxStuck
}

// arrived records that a job has reached a server, and checks that it was right to send it there.
func (r *run) arrived(at *engine, id int) {
	r.note(id, "reaches %s", at.name)
	r.change(func() { r.results[id].delivery.reached = true })
	r.checkLimit(id)
	j := r.jobs[id]
	var works, wrong bool
	at.change(func() {
		works = at.works()
		wrong = at.defect.kind != ""
	})

	// A job whose link fails is sent again because its attempt is lost, whatever it has caused. So is
	// one whose spare has to give up its GPU, or whose server drains before the stall can be noticed.
	if j.stalls() && works && !r.hasOutages(id) {
		stalled := r.countServers(func(e *engine) bool {
			drainsUnnoticed := e.drainBegan.After(e.stall.began) && time.Since(e.stall.began) < stallNotice
			return e.stall.cause != nil && e.stall.cause.id == id && !e.unreachable && !e.yielding && !drainsUnnoticed
		})
		var justEvicted bool
		r.change(func() { justEvicted = time.Since(r.results[id].evictedAt) <= sampleInterval+2*r.roundTrip(id) })
		notice := lossNotice + 2*r.roundTrip(id)
		changeUnnoticed := r.justLost(notice) || r.justCrashed(notice) || r.justReturned(notice)
		if stalled > 0 && !justEvicted && !changeUnnoticed && r.countServers((*engine).works) == 1 {
			r.observe("copied the cause of a stall to the last server", id, "it reaches %s", at.name)
		}
	}
	if !wrong {
		return
	}
	hasAlternative := r.servable(r.clients[j.client], &j.model)
	r.change(func() {
		earlier := r.revealed[at.name]
		if !j.vector || !r.spoilsOnlyText() {
			r.revealed[at.name] = append(earlier, r.now())
		}
		detectable := len(earlier) >= telltaleAnswers && r.now() >= earlier[telltaleAnswers-1]+maxNeglect
		if detectable && r.now() >= r.faults[0].at+detectionTime && hasAlternative {
			r.misrouted[at.name]++
		}
	})
}

// spoil records that a wrong server gives a job an error or a wrong answer.
func (r *run) spoil(id int, server string) {
	if id != noJob {
		r.change(func() {
			r.results[id].delivery.spoiled = true
			r.spoilers[server] = true
		})
	}
}

// countServers calls match with each engine's lock held.
func (r *run) countServers(match func(*engine) bool) (count int) {
	for _, e := range r.engines {
		e.change(func() {
			if match(e) {
				count++
			}
		})
	}
	return count
}

// hasOutages reports whether the link of a job's client ever fails.
func (sc *scenario) hasOutages(id int) bool {
	return len(sc.sites[sc.clients[sc.jobs[id].client].site].outages) > 0
}

// wrongServers returns the names of the servers that become wrong, which all do at the same time.
func (sc *scenario) wrongServers() (names []string) {
	for _, f := range sc.faults {
		if slices.Contains([]string{serverErrors, emptyAnswers, repeatedToken, slowdown}, f.kind) {
			names = append(names, serverName(f.server))
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// allWrong reports whether all servers become wrong, apart from the spares.
func (sc *scenario) allWrong() bool { return len(sc.wrongServers()) == len(sc.hosts)-sc.spares.count }

// spoilsOnlyText reports whether the wrong servers still give correct embeddings.
func (sc *scenario) spoilsOnlyText() bool {
	return sc.faults[0].kind == emptyAnswers || sc.faults[0].kind == repeatedToken
}

// needsRestart reports whether a restart cures the wrong servers, and another can serve meanwhile.
func (sc *scenario) needsRestart() bool { return !sc.incurable && !sc.allWrong() }

// judgeHealth returns the violations of the rules for restarts and for wrong servers.
func judgeHealth(r *run) []violation {
	all := slices.Clone(r.observed)
	wrong := r.wrongServers()
	if len(wrong) == 0 {
		return all
	}
	report := func(rule string, job int, format string, args ...any) {
		all = append(all, violation{rule, fmt.Sprintf(format, args...), job})
	}
	allWrong := r.allWrong()

	later := 0
	for id, result := range r.results {
		for _, c := range result.calls {
			if c.began >= r.faults[0].at+detectionTime {
				later++
			}
			// Servers that have failed every request for minutes are restarted, even the last one.
			provenBroken := r.faults[0].kind == serverErrors && c.ended >= r.faults[0].at+2*time.Minute
			if allWrong && !c.reached && c.failed() && !r.hasOutages(id) && !provenBroken {
				report("all servers are wrong, and none got a request", id, "%v", c.err)
			}
		}
	}

	// A server that fails every request serves nobody, so it may be restarted like one that crashes.
	maxRestarts := maxFutileRestarts
	if r.faults[0].kind == serverErrors {
		maxRestarts = child.DefaultCrashes + int(r.story[len(r.story)-1].at/child.DefaultWindow)
	}
	for _, name := range wrong {
		if got := r.misrouted[name]; got > 0 && 100*got >= maxWrongPercent*later {
			report("a wrong server kept its requests", -1, "%s got %d of %d after its first minute", name, got, later)
		}
		switch kills := r.kills[name]; {
		case r.incurable && kills > maxRestarts:
			report("a wrong server was restarted again and again", -1, "%s, %d times", name, kills)
		case len(r.revealed[name]) == 0 && r.faults[0].kind != serverErrors: // ordinary canaries show only errors
		case r.spoilsOnlyText() && !r.spoilers[name]: // it has written no text, as with only embeddings
		case r.needsRestart() && kills == 0:
			report("a wrong server was not restarted", -1, "a restart would cure %s", name)
		}
	}
	return all
}
