// SPDX-License-Identifier: Apache-2.0

package serverside

import (
	"net/netip"
	"time"

	"github.com/hastate/hastate/internal/engine/evidence"
	"github.com/hastate/hastate/internal/gate/exchange"
)

const (
	// A run of errors lasts while failingPercent of its requests fail.
	failingPercent = 90
	// maxGap without an error ends it.
	maxGap = time.Minute
	// recoveryStreak successes in a row end it too.
	recoveryStreak = 3
	// longStreak successes in a row count for evidence.Work.Streaks.
	longStreak = 10
	maxClients = 256
)

// errorWindow collects evidence.ErrorRun. The caller synchronizes it.
type errorWindow struct {
	run errorRun
	// served is a direct-mapped cache of the fingerprints of successful requests.
	served [256]uint64
	// streak counts the latest successes in a row, and streaks is evidence.Work.Streaks.
	streak  int
	streaks uint64
}

// errorRun is a time in which nearly all requests fail. The zero value means that there is none.
type errorRun struct {
	first    time.Time
	last     time.Time
	requests int
	failed   int
	// clients has each client's errors minus its successes.
	clients map[netip.Addr]int
	// regressed is evidence.ErrorRun.Regressed.
	regressed bool
}

func (w *errorWindow) addError(request exchange.Identity, now time.Time) {
	if now.Sub(w.run.last) > maxGap {
		w.run = errorRun{first: now, clients: map[netip.Addr]int{}}
	}
	w.streak = 0
	w.run.last = now
	w.run.failed++
	if request.Fingerprint != 0 && *w.servedSlot(request) == request.Fingerprint {
		w.run.regressed = true
	}
	w.count(request.Client, 1)
}

func (w *errorWindow) addSuccess(request exchange.Identity) {
	*w.servedSlot(request) = request.Fingerprint
	if request.Fingerprint == 0 {
		clear(w.served[:]) // a change of state can make a good request bad
	}
	w.streak++
	if w.streak >= longStreak {
		w.streaks++
	}
	w.run.regressed = false
	w.count(request.Client, -1)
}

func (w *errorWindow) servedSlot(request exchange.Identity) *uint64 {
	return &w.served[request.Fingerprint%uint64(len(w.served))]
}

// count adds a client's request to the run, or ends that.
func (w *errorWindow) count(client netip.Addr, errors int) {
	run := &w.run
	run.requests++
	if w.streak >= recoveryStreak || 100*run.failed < failingPercent*run.requests {
		*run = errorRun{}
		return
	}
	if _, seen := run.clients[client]; seen || len(run.clients) < maxClients {
		run.clients[client] += errors
	}
}

// restart forgets the run and the streak.
func (w *errorWindow) restart() {
	w.run = errorRun{}
	w.streak = 0
}

func (w *errorWindow) read(now time.Time) evidence.ErrorRun {
	run := &w.run
	if now.Sub(run.last) > maxGap {
		return evidence.ErrorRun{}
	}
	errors := evidence.ErrorRun{
		Failed:    run.failed,
		Requests:  run.requests,
		Age:       now.Sub(run.first),
		Lasted:    run.last.Sub(run.first),
		Clients:   len(run.clients),
		Regressed: run.regressed,
	}
	for _, balance := range run.clients {
		if balance > 0 {
			errors.FailingClients++
		}
	}
	return errors
}
