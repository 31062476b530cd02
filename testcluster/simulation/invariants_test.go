// SPDX-License-Identifier: Apache-2.0

package simulation

import (
	"fmt"
	"slices"
	"time"
)

// The invariants are what users expect of every run. Each is named for what breaks it. They use only
// what clients and servers see.
const (
	wrongContent        = "a response has wrong content"
	failedWithoutFault  = "a request fails without a fault"
	failedBesideHealthy = "a request fails beside a healthy server"
	lastServerWithheld  = "a request is kept from the last server"
	needlessKill        = "a server that works is killed"
	tooManyCrashes      = "a request crashes more than three servers"
	tooManyCopies       = "a request runs three times at once"
	abandonedWork       = "work goes on after its client has left"
	keyLimitExceeded    = "a key exceeds its limit"
	badVersionPasses    = "a bad version passes its bake time"
	sharedGPU           = "two servers are awake on a GPU"
)

var invariants = []string{
	wrongContent, failedWithoutFault, failedBesideHealthy, lastServerWithheld, needlessKill,
	tooManyCrashes, tooManyCopies, abandonedWork, keyLimitExceeded, badVersionPasses, sharedGPU,
}

// noticeTime is how long after a change everybody should know of it.
const noticeTime = 5 * s

// violation is a broken invariant.
type violation struct {
	invariant string
	// job is the one that shows it, or noJob.
	job  int
	text string
}

// breaks records the first violation of each invariant.
func (r *run) breaks(invariant string, job int, format string, args ...any) {
	text := fmt.Sprintf("at %v: ", r.now().Round(ms)) + fmt.Sprintf(format, args...)
	r.change(func() {
		if !slices.ContainsFunc(r.violations, func(v violation) bool { return v.invariant == invariant }) {
			r.violations = append(r.violations, violation{invariant, job, text})
		}
	})
}

// checkCall is called when a client has its response, or its error.
func (r *run) checkCall(id int, c call) {
	j := r.jobs[id]
	if c.isWrong(j) && !c.garbled {
		r.breaks(wrongContent, id, "%q", c.text)
	}
	if !c.failed() || j.fatal || c.garbled || c.rejected {
		return
	}

	// Only a server of the same version can continue a text.
	isHealthy := func(e *engine) bool { return e.isHealthy() && (c.text == "" || e.version == c.version) }
	switch {
	case r.situation.class == withoutFaults:
		r.breaks(failedWithoutFault, id, "%v", c.err)
	case r.down(r.sites[r.clientOf(id).site], tcpRecovery):
	case r.countServers(isHealthy) > 0:
		r.breaks(failedBesideHealthy, id, "%v", c.err)
	case !c.reached && r.countServers((*engine).responds) > 0:
		r.breaks(lastServerWithheld, id, "%v", c.err)
	}
}

// tcpRecovery is how long after an outage TCP may still deliver nothing: it doubles its timeouts,
// and a connection from an old address shows that it is dead only by its silence.
func tcpRecovery(o outage) time.Duration {
	if o.kind == newAddress {
		return 15 * s
	}
	return o.length + s
}

// checkKill is called before a node kills its server. No simulated step or job takes longer than the
// 300 s that vLLM and SGLang allow themselves, so a server that neither hangs nor is wrong would
// have answered.
func (r *run) checkKill(e *engine, why string) {
	var works bool
	e.change(func() { works = e.http != nil && !e.stall.hangs() && e.defect.kind == "" })
	if works {
		r.breaks(needlessKill, noJob, "%s: %s", e.name, why)
	}
}

// checkCrash is called when a job has crashed a server. An SDK would crash one with each of its tries.
func (r *run) checkCrash(id int) {
	var crashed int
	r.change(func() {
		r.results[id].delivery.crashed++
		crashed = r.results[id].delivery.crashed
	})
	if crashed > sdkTries {
		r.breaks(tooManyCrashes, id, "%d so far", crashed)
	}
}

// checkWork looks at what the healthy servers are working on. It leaves out the jobs whose network
// fails, because no server can know then whether their clients have left.
func (r *run) checkWork() {
	copies := make([]int, len(r.jobs))
	for _, e := range r.engines {
		e.change(func() {
			for _, q := range e.running {
				if q.id != noJob && !q.isReplay && e.isHealthy() && !r.networkFails(q.id) {
					copies[q.id]++
				}
			}
		})
	}
	for id, count := range copies {
		if count == 0 {
			continue
		}
		var job result
		r.change(func() { job = r.results[id] })
		if count > 2 {
			r.breaks(tooManyCopies, id, "%d copies", count)
		}
		if gone := r.now() - job.lastEnded; !job.pending && gone > noticeTime {
			r.breaks(abandonedWork, id, "for %v", gone)
		}
	}
}

// checkLimit is called when a job reaches a server. A gate that refuses a key below its limit breaks
// the invariants for failures.
func (r *run) checkLimit(id int) {
	limit := r.limits[r.clientOf(id).key].concurrent
	var pending bool
	r.change(func() { pending = r.results[id].pending })
	admitted := func(other *result) bool { return other.pending && other.delivery.reached && !other.delivery.finished }
	if limit > 0 && pending && r.countSiblings(id, admitted) >= limit {
		r.breaks(keyLimitExceeded, id, "it already runs %d requests", limit)
	}
}

// responds reports whether the server has been responding to requests for a while, rightly or not. It
// needs mu.
func (e *engine) responds() bool {
	isOpen := e.http != nil && !e.unreachable && !e.draining
	return isOpen && e.stall.began.IsZero() && time.Since(e.since) > noticeTime
}

// isHealthy reports whether its answers are right, too. It needs mu.
func (e *engine) isHealthy() bool { return e.responds() && e.defect.kind == "" }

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
