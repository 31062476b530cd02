// SPDX-License-Identifier: Apache-2.0

package tracker

import (
	"fmt"
	"testing"
	"time"

	"github.com/hastate/hastate/internal/engine/preset"
	"github.com/hastate/hastate/internal/status/condition"
)

func (w *world) wantOwnRequests(least, most int, duration time.Duration, each func()) {
	w.t.Helper()
	w.own = 0
	w.run(duration, each)
	if w.own < least || w.own > most {
		w.t.Fatalf("it got %d of our requests in %v, want %d to %d", w.own, duration, least, most)
	}
}

func TestCanary_ClientsStandIn(t *testing.T) {
	w := counting(t)
	w.wantOwnRequests(5, 6, time.Minute, nil)
	w.wantOwnRequests(0, 0, time.Hour, w.streams)
}

func TestCanary_DisplacesNoConversation(t *testing.T) {
	w := chatting(t)
	for _, pause := range []time.Duration{15 * second, time.Minute, ConversationTime - 2*second} {
		w.wantOwnRequests(0, 0, pause, nil)
		w.answers()
	}
	w.wantOwnRequests(1, 2, ConversationTime+5*second, nil)
}

func TestCanary_IsWorthTheCacheOnceClientsFail(t *testing.T) {
	w := chatting(t)
	w.result = errBroken
	w.seen.BadAnswers = suspiciousRun
	w.becomes(ejected, 0, 11*second, nil)
}

func TestCanary_Errors(t *testing.T) {
	t.Run("eject at once, and restart while another server works", func(t *testing.T) {
		w := counting(t)
		w.result = errBroken
		w.becomes(ejected, 0, 11*second, nil)
		w.becomes(restarted, 9*second, 10*second, nil)
		w.wantCause(condition.Errors, "Compute error")

		w.NewProcess()
		w.stays(ejected, WorkTime, nil) // a restart is no proof of health
		w.result = nil
		w.becomes(ok, 0, 11*second, nil)
	})
	t.Run("the last server has nothing to lose either", func(t *testing.T) {
		w := counting(t)
		w.hasOthers(false)
		w.result = errBroken
		w.becomes(restarted, 9*second, 20*second, nil)
	})

	t.Run("a server without counters gets no longer", func(t *testing.T) {
		w := newWorld(t, Config{Limits: Limits{Blind: true}.WithDefaults()})
		w.readErr = preset.ErrUnsupported
		w.run(time.Minute, nil)
		w.result = errBroken
		w.becomes(restarted, 9*second, 20*second, nil)
	})
	t.Run("a client's success ends them", func(t *testing.T) {
		w := counting(t)
		w.result = errBroken
		w.becomes(ejected, 0, 11*second, nil)
		w.stays(ok, time.Minute, w.streams)
	})
	t.Run("unless new requests still fail", func(t *testing.T) {
		w := counting(t)
		w.result = errBroken
		w.becomes(ejected, 0, 11*second, nil)
		servesOnlyOldStreams := func() {
			w.streams()
			w.seen.BadAnswers = suspiciousRun
		}
		w.stays(ejected, 20*second, servesOnlyOldStreams)
		w.hasOthers(false)
		w.stays(ejected, time.Hour, servesOnlyOldStreams)
		w.hasOthers(true)
		w.becomes(restarted, 0, second, servesOnlyOldStreams)
	})
}

func TestCanary_ProvesNothingUnlessItHasPassed(t *testing.T) {
	w := newWorld(t, Config{Limits: Defaults})
	w.result = errBroken
	w.stays(ok, time.Hour, nil)
	w.wantCause(condition.None, "the model has never passed one")

	w.seen.BadAnswers = suspiciousRun // clients fail too
	w.seen.LastFailed = true
	w.becomes(ejected, 0, 11*second, nil)
	w.stays(ejected, time.Hour, nil) // their requests may be bad
	w.seen.Outdone.Count = 1
	w.becomes(restarted, 0, second, nil)

	// The node remembers that it has passed.
	w = newWorld(t, Config{Limits: Defaults})
	w.NewModel(Baseline{CanaryPassed: true})
	w.result = errBroken
	w.becomes(ejected, 0, 11*second, nil)
}

func TestCanary_ThatIsTurnedAway(t *testing.T) {
	for err, warning := range map[error]string{
		preset.ErrBusy:        "",
		preset.ErrKey:         "hang detection is unavailable while idle",
		preset.ErrUnsupported: "no canary: why",
	} {
		w := counting(t)
		w.result = fmt.Errorf("%w: why", err)
		w.stays(ok, time.Hour, nil)
		w.wantCause(condition.None, warning)

		w.result = nil
		w.run(retryUnsupported*Defaults.CanaryEvery+second, nil)
		if reason := w.Decision().Reason; reason != "" {
			t.Errorf("a canary has passed after %q, and the reason is %q", err, reason)
		}
	}
}

func TestCanary_ThatWaitsBehindClients(t *testing.T) {
	w := counting(t)
	w.result = errHangs
	for !w.canary.running {
		w.run(interval, nil)
	}
	w.stays(ok, time.Hour, w.streams)
}
