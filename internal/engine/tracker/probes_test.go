// SPDX-License-Identifier: Apache-2.0

package tracker

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/hastate/hastate/internal/engine/evidence"
	"github.com/hastate/hastate/internal/engine/preset"
	"github.com/hastate/hastate/internal/status/condition"
)

func TestProbes_Silence(t *testing.T) {
	t.Run("of an idle server", func(t *testing.T) {
		w := opaque(t)
		w.fallsSilent()
		w.becomes(isDown, 3*interval, 3*interval, nil)
		w.wantCause(condition.None, "no response to 3 consecutive health checks: timeout")
	})
	t.Run("while clients get responses", func(t *testing.T) {
		w := opaque(t)
		w.fallsSilent()
		w.stays(ok, time.Hour, func() { w.seen.Responses++ })
	})
	t.Run("while its counters can be read", func(t *testing.T) {
		w := counting(t)
		w.probe = preset.Probe{Reach: preset.Silent}
		w.stays(ok, time.Hour, nil)
		w.reading.Aside = true // they are another process's
		w.becomes(isDown, 0, time.Minute, func() { w.result = errHangs })
	})
	t.Run("behind a request whose client has left", func(t *testing.T) {
		for hasStandby, after := range map[bool]time.Duration{true: 0, false: 2*WorkTime - 62*second} {
			w := opaque(t)
			w.hasOthers(hasStandby)
			w.fallsSilent()
			w.stays(ok, minWaitLimit-second, w.waits)
			w.run(time.Minute-minWaitLimit+second, w.waits)
			w.wantCause(condition.Stalled, "it responds to nothing")
			w.leaves()
			w.becomes(isDown, after, after+3*second, nil)
		}
	})
	t.Run("after a job, without the CPU", func(t *testing.T) {
		w := opaque(t)
		w.seen.Jobs++
		w.run(interval, nil)
		w.fallsSilent()
		w.seen.CPU = evidence.CPUIdle
		w.stays(ok, minWaitLimit-2*second, nil)
		w.becomes(isDown, second, 3*second, w.waits)
	})
	t.Run("that began before a request", func(t *testing.T) {
		w := opaque(t)
		w.fallsSilent()
		w.run(5*second, nil)
		w.stays(isDown, 5*second, w.waits)
	})
	t.Run("behind a request that the next primary would take over", func(t *testing.T) {
		for hasStandby, want := range map[bool]outcome{true: isDown, false: ok} {
			w := opaque(t)
			w.hasOthers(hasStandby)
			w.fallsSilent()
			moves := func() { w.seen.Movable += interval }
			w.run(2*second, moves)
			w.stays(want, 20*second, moves)
		}
	})
}

// The key's file may have changed before the server's.
func TestProbes_AnotherKey(t *testing.T) {
	w := counting(t)
	locked := preset.Probe{Reach: preset.Silent, NeedsKey: true, Reason: "401"}
	w.probe = locked
	w.stays(ok, time.Minute, nil)
	w.wantCause(condition.None, "401")

	w.NewProcess()
	w.stays(isDown, time.Minute, nil)
}

func TestProbes_ReportedFailure(t *testing.T) {
	says := preset.Probe{Reach: preset.Answered, State: failed, Reason: "503"}
	t.Run("counts", func(t *testing.T) {
		w := counting(t)
		w.probe = says
		w.result = errBroken
		w.becomes(restarted, 3*interval, 4*interval, nil)
		w.wantCause(condition.Errors, "503")
	})
	t.Run("unless the server makes progress", func(t *testing.T) {
		w := counting(t)
		w.probe = says
		w.stays(ok, time.Hour, w.streams)
	})
	t.Run("or may be full", func(t *testing.T) {
		w := opaque(t)
		w.probe = says
		w.seen.LongestAnswered = WorkTime
		w.stays(ok, WorkTime-2*second, w.waits)
		w.becomes(restarted, 0, 5*second, w.waits)
	})
}

func TestProbes_ANewProcessHasNoStall(t *testing.T) {
	w := counting(t)
	w.result = errHangs
	w.becomes(restarted, 0, 2*WorkTime, w.waits)

	w.leaves()
	w.probe = preset.Probe{Reach: preset.Refused}
	w.stays(isDown, second, nil)
	w.probe = preset.Probe{Reach: preset.Answered, State: ready}
	w.stays(ok, time.Minute, nil)
}

// The reason goes to the log, where each change costs a write.
func TestProbes_ReasonsAreSteady(t *testing.T) {
	w := counting(t)
	reasons := map[string]bool{}
	port := 0
	w.run(time.Minute, func() {
		port++
		w.readErr = fmt.Errorf("port %d", port)
		reasons[w.Decision().Reason] = true
	})
	if len(reasons) != 2 {
		t.Errorf("the reasons were %v, want none and then one warning", reasons)
	}
}

func TestProbes_AnErrorFromBeforeTheStartIsNotReported(t *testing.T) {
	w := newWorld(t, Config{Limits: Defaults})
	w.Counters(w.at, preset.Progress{}, errors.New("connection refused"))
	w.Probe(w.at, w.probe)
	if reason := w.Decision().Reason; reason != "" {
		t.Errorf("a server that has just started has the warning %q", reason)
	}
	w.Counters(w.at, preset.Progress{}, errors.New("status 500"))
	w.wantCause(condition.None, "status 500")
}
