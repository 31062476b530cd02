// SPDX-License-Identifier: Apache-2.0

package tracker

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/hastate/hastate/internal/engine/evidence"
	"github.com/hastate/hastate/internal/engine/preset"
	"github.com/hastate/hastate/internal/status/condition"
)

// goodRequest is an evidence.Request. The world decides what becomes of it.
type goodRequest string

func (goodRequest) Replay(context.Context) string { return "" }

// failing returns a server without a canary, whose clients get errors.
func failing(t *testing.T) *world {
	t.Helper()
	w := opaque(t)
	w.seen.Served = goodRequest("served")
	w.wantOwnRequests(0, 0, time.Hour, nil)
	w.seen.BadAnswers = suspiciousRun
	w.seen.LastFailed = true
	return w
}

func TestReplay_RestartsAServerThatServesNobody(t *testing.T) {
	w := failing(t)
	w.hasOthers(false)
	w.defect = evidence.Errors
	w.becomes(ejected, 0, second, nil)
	w.becomes(restarted, 9*second, 10*second, nil)
	w.wantCause(condition.Errors, "that it has served before")

	w.NewProcess()
	w.defect = ""
	w.becomes(ok, 0, second, nil)
}

func TestReplay_BadRequestsRestartNothing(t *testing.T) {
	w := failing(t)
	w.own = 0
	w.stays(ok, 10*time.Minute, func() { w.seen.BadAnswers++ })
	if w.own == 0 || w.own > 60 {
		t.Errorf("they have cost %d replays", w.own)
	}
}

func TestReplay_ARequestThatHasGoneBadCostsOneRestart(t *testing.T) {
	w := failing(t)
	w.defect = evidence.Errors
	w.becomes(restarted, 0, 11*second, nil)
	w.NewProcess()
	w.run(second, nil)
	w.stays(ok, time.Hour, func() { w.seen.BadAnswers++ })
}

func TestReplay_AClientsSuccessRefutesIt(t *testing.T) {
	w := failing(t)
	w.defect = evidence.Errors
	w.becomes(ejected, 0, second, nil)
	w.seen.Served = goodRequest("another")
	w.seen.BadAnswers = 0
	w.becomes(ok, 0, 4*second, nil)
	w.stays(ok, time.Minute, nil)
}

func TestReplay_OneKindOfRequestGetsBadAnswers(t *testing.T) {
	outdone := func() *world {
		w := counting(t)
		w.seen.Outdone = evidence.Outdone{Count: suspiciousRun, Request: goodRequest("JSON")}
		w.defect = evidence.Empty
		w.stays(ok, 20*second, nil) // that may be chance
		return w
	}
	outdone().becomes(restarted, 0, 10*second, nil)

	w := outdone()
	w.seen.Outdone.Mutual = true
	w.stays(ok, time.Minute, nil)
}

func TestReplay_JudgesVectorsThatACanaryDoesNotRead(t *testing.T) {
	w := counting(t)
	w.seen.Served = goodRequest("served")
	w.seen.BadAnswers = 1
	w.seen.LastVoid = true
	w.defect = evidence.Void
	w.stays(ok, time.Minute, nil)

	w.seen.Outdone = evidence.Outdone{Count: 1, InRun: true}
	w.becomes(restarted, 0, 11*second, nil)
	w.wantCause(condition.WrongAnswers, evidence.Void)
}

func TestReplay_AServerThatStillServesOthers(t *testing.T) {
	failsByChance := func(w *world) {
		w.seen.Outdone.Hung = false
		w.seen.Outdone.Count = suspiciousRun
		w.seen.Outdone.Mutual = true
	}
	for name, c := range map[string]struct {
		change func(*world)
		want   outcome
	}{
		"beside another":       {func(*world) {}, restarted},
		"as the last":          {func(w *world) { w.hasOthers(false) }, ejected},
		"under load":           {func(w *world) { w.seen.Requests = 1 }, ejected},
		"if the replay passes": {func(w *world) { w.defect = "" }, ok},
		"if all fail at times": {failsByChance, ok},
		"if it is paused":      {func(w *world) { w.result = preset.ErrBusy }, ok},
		"after a single error": {func(w *world) { w.seen.Outdone.Hung = false }, ok},
	} {
		t.Run(name, func(t *testing.T) {
			w := counting(t)
			w.seen.Outdone = evidence.Outdone{Count: 1, Request: goodRequest("JSON"), Hung: true}
			w.defect = evidence.Missing
			c.change(w)
			w.run(16*second, nil)
			w.stays(c.want, time.Minute, nil)
		})
	}
}

func TestUnreliable(t *testing.T) {
	wantUnreliable := func(w *world, want string) {
		t.Helper()
		if got := w.Decision().Suspicion.Unreliable; !strings.Contains(got, want) || (got == "") != (want == "") {
			t.Errorf("it %q, want %q", got, want)
		}
	}
	w := counting(t)
	w.seen.Outdone.Count = suspiciousRun
	w.stays(ok, second, nil)
	wantUnreliable(w, "has failed 3 requests")
	w.seen.Outdone.Mutual = true
	w.stays(ok, second, nil)
	wantUnreliable(w, "")

	w = opaque(t)
	refuses := func() { w.seen.Refusals++ }
	w.run(shunTime-second, refuses)
	wantUnreliable(w, "")
	w.run(2*second, refuses)
	wantUnreliable(w, "the gates avoid it")
	w.answers()
	wantUnreliable(w, "")

	w = opaque(t)
	w.seen.LastFailed = true
	for range 2 {
		w.seen.BadAnswers++
		w.run(40*second, nil)
	}
	wantUnreliable(w, "")
	w.seen.Outdone.Count = 1
	w.run(second, nil)
	wantUnreliable(w, "the gates avoid it")
}
