// SPDX-License-Identifier: Apache-2.0

package serverside

import (
	"net/netip"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hastate/hastate/internal/engine/evidence"
	"github.com/hastate/hastate/internal/engine/preset"
	"github.com/hastate/hastate/internal/engine/tracker"
	"github.com/hastate/hastate/internal/testutil/wait"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// play records one attempt a second. "a1-" is a failure of client a's request with fingerprint 1.
func play(answers *badAnswers, script string) {
	for step := range strings.FieldsSeq(script) {
		wait.Elapse(time.Second)
		request := answeredRequest{
			Client:      netip.AddrFrom4([4]byte{step[0]}),
			Fingerprint: uint64(step[1] - '0'),
		}
		if step[2] == '-' {
			answers.addError(request, false)
		} else {
			answers.addSuccess(request)
		}
	}
}

// judged returns what a tracker makes of the answers.
func judged(answers *badAnswers) evidence.Failing {
	var work evidence.Work
	answers.addTo(&work, time.Now())
	judge := tracker.New(tracker.Config{Limits: tracker.Defaults})
	judge.Probe(time.Now(), preset.Probe{Reach: preset.Answered, State: pb.InstanceState_INSTANCE_STATE_READY})
	judge.Work(time.Now(), work)
	return judge.Decision().Suspicion.Failing
}

func TestErrors_Blame(t *testing.T) {
	many := func(steps string) string { return strings.Repeat(steps+" ", 50) }
	for name, c := range map[string]struct {
		script            string
		reported, atFault bool
	}{
		"a few failures":                  {"a1- b1- a1- b1-", false, false},
		"two clients fail":                {many("a1- b2-"), true, true},
		"nearly all fail":                 {many("a1- b2-") + "a3+ b2-", true, true},
		"half fail":                       {many("a1- b2- a3+ b3+"), false, false},
		"one client's bad requests":       {"a1+ b1+ " + many("a2- a3-"), true, false},
		"a flood beside a served client":  {many("a2-") + "b1+ " + many("a2-"), true, false},
		"a good request now fails":        {"a1+ " + many("a1-"), true, true},
		"the same, but another is served": {"a1+ " + many("a1-") + "b2+ a1-", true, false},
		"a write made the request bad":    {"a1+ a0+ " + many("a1-"), true, false},
		"a repeated write fails":          {"a0+ " + many("a0-"), true, false},
		"recovered":                       {many("a1- b2-") + "a1+ a1+ a1+", false, false},
	} {
		synctest.Test(t, func(t *testing.T) {
			var answers badAnswers
			play(&answers, c.script)
			if got := judged(&answers); got.Failed > 0 != c.reported || got.Blamed != c.atFault {
				t.Errorf("%s: %+v", name, got)
			}
		})
	}
}

func TestErrors_AreForgotten(t *testing.T) {
	for name, c := range map[string]struct {
		event     func(*badAnswers)
		forgotten bool
	}{
		"a new lease":   {func(b *badAnswers) { b.follow(InstanceStatus{}, 2) }, true},
		"another model": {func(b *badAnswers) { b.follow(InstanceStatus{Model: "new"}, 1) }, true},
		"a restart":     {func(b *badAnswers) { b.follow(InstanceStatus{Failed: true}, 1) }, true},
		"silence":       {func(*badAnswers) { wait.Elapse(2 * maxGap) }, true},
		"a lost lease":  {func(b *badAnswers) { b.follow(InstanceStatus{}, 0) }, false},
	} {
		synctest.Test(t, func(t *testing.T) {
			var answers badAnswers
			answers.follow(InstanceStatus{}, 1)
			play(&answers, strings.Repeat("a1- b2- ", 5))
			c.event(&answers)
			if got := judged(&answers); got.Blamed == c.forgotten {
				t.Errorf("after %s: %+v", name, got)
			}
		})
	}
}
