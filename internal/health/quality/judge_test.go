// SPDX-License-Identifier: Apache-2.0

package quality

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/hastate/hastate/instance/evidence"
)

const tokenTime = 20 * time.Millisecond

// scene is a judge and its server, which gives each sample at once.
type scene struct {
	Judge
	now     time.Time
	work    evidence.Work
	busy    bool
	text    string
	slower  int
	err     error
	samples int
}

func newScene() *scene {
	return &scene{
		Judge:  Judge{Interval: 10 * time.Second, Failures: 3},
		now:    time.Unix(1000, 0),
		text:   "9, 10",
		slower: 1,
	}
}

// run lets time pass. each may be nil, or changes the scene before each second.
func (s *scene) run(duration time.Duration, each func()) {
	for range duration / time.Second {
		if each != nil {
			each()
		}
		s.now = s.now.Add(time.Second)
		s.Observe(s.work, "m")
		if !s.WantsSample(s.now, !s.busy) {
			continue
		}
		s.samples++
		answer := Answer{Text: s.text, Tokens: SampleTokens}
		took := time.Duration(s.slower*SampleTokens) * tokenTime
		s.Sampled(s.now, Sample{Answer: answer, Took: took, Alone: !s.busy}, s.err)
	}
}

func (s *scene) badAnswer() { s.work.BadAnswers++ }

func (s *scene) want(t *testing.T, wrong string, needsRestart bool) {
	t.Helper()
	got := s.Wrong()
	if (got == "") != (wrong == "") || !strings.Contains(got, wrong) || s.NeedsRestart() != needsRestart {
		t.Fatalf("wrong: %q, needs a restart: %v; want %q and %v", got, s.NeedsRestart(), wrong, needsRestart)
	}
}

func TestJudge_HealthyServerGivesTwoSamples(t *testing.T) {
	s := newScene()
	s.run(time.Hour, func() { s.work.GoodAnswers++ })
	s.want(t, "", false)
	if s.samples != firstSamples {
		t.Errorf("%d samples", s.samples)
	}
}

func TestJudge_ClientsAloneCondemnNoServer(t *testing.T) {
	s := newScene()
	s.work.TokenTime = 100 * tokenTime
	s.run(10*time.Minute, s.badAnswer)
	s.want(t, "", false)
	if s.samples < 10 || s.samples > 23 {
		t.Errorf("%d samples in ten minutes, want one in about 30 s", s.samples)
	}
}

func TestJudge_WrongServerIsRestartedOnce(t *testing.T) {
	s := newScene()
	s.run(time.Minute, nil)
	s.text = "!!!!!!!!"
	s.busy = true
	s.run(suspiciousRun*time.Second, s.badAnswer)
	s.want(t, Repeated, false)
	s.run(2*s.Interval, nil)
	s.want(t, Repeated, true)

	s.NewProcess()
	s.want(t, Repeated, false)
	s.run(time.Hour, nil)
	s.want(t, "also after a restart", false)

	s.text = "9, 10"
	s.run(s.Interval, nil)
	s.want(t, "", false)
}

func TestJudge_SlowdownIsMeasuredAlone(t *testing.T) {
	s := newScene()
	s.run(time.Minute, nil)
	s.slower = 20
	s.work.TokenTime = 20 * tokenTime
	s.busy = true
	s.run(time.Minute, nil)
	s.want(t, "", false)
	if !s.Slowed() {
		t.Error("it is not suspected")
	}

	s.busy = false
	s.run(3*s.Interval, nil)
	s.want(t, "per token", true)
}

func TestJudge_SampleClearsASlowdownUnderLoad(t *testing.T) {
	s := newScene()
	s.run(time.Minute, nil)
	s.work.TokenTime = 20 * tokenTime
	s.run(time.Hour, nil)
	if s.Slowed() || s.samples != firstSamples+1 {
		t.Errorf("slowed: %v, after %d samples", s.Slowed(), s.samples)
	}
}

func TestJudge_ModelThatCannotPassIsLeftAlone(t *testing.T) {
	s := newScene()
	s.text = ""
	s.run(time.Minute, func() { s.work.GoodAnswers++ })
	s.run(time.Minute, s.badAnswer)
	s.want(t, "", false)
}

func TestJudge_GoodAnswersClearAModelThatNeverPassed(t *testing.T) {
	s := newScene()
	s.text = ""
	s.run(5*time.Second, s.badAnswer)
	s.want(t, Empty, false)
	s.run(time.Minute, func() { s.work.GoodAnswers++ })
	s.want(t, "", false)
}

func TestJudge_SlowSampleAloneCondemnsNoServer(t *testing.T) {
	s := newScene()
	s.run(time.Second, nil)
	s.slower = 20
	s.run(time.Minute, nil)
	s.want(t, "", false)
}

func TestJudge_ErrorsProveNothing(t *testing.T) {
	for _, err := range []error{ErrNoSample, errors.New("timeout")} {
		s := newScene()
		s.text = ""
		s.err = err
		s.run(time.Minute, s.badAnswer)
		s.want(t, "", false)
	}
}

func TestJudge_AnotherModelStartsOver(t *testing.T) {
	s := newScene()
	s.run(time.Minute, nil)
	s.work.TokenTime = 20 * tokenTime
	s.Observe(s.work, "a larger one")
	if s.Slowed() {
		t.Error("it is compared with the last model")
	}
}

func TestJudge_ClientsThatTimeOutLeadToSamples(t *testing.T) {
	for name, slowWhenIdle := range map[string]bool{"slow": true, "overloaded": false} {
		t.Run(name, func(t *testing.T) {
			s := newScene()
			s.run(time.Minute, nil)

			s.busy = true
			s.slower = 20
			s.run(time.Minute, func() { s.work.Abandoned++ })
			s.want(t, "", false)
			if !s.Slowed() || s.LoadedTokenTime() != 20*tokenTime || s.samples != firstSamples+2 {
				t.Fatalf("slowed: %v, at %v a token, after %d samples", s.Slowed(), s.LoadedTokenTime(), s.samples)
			}

			s.busy = false
			if !slowWhenIdle {
				s.slower = 1
			}
			s.run(time.Minute, nil)
			if s.NeedsRestart() != slowWhenIdle || s.LoadedTokenTime() != 0 {
				t.Errorf("needs a restart: %v, at %v a token", s.NeedsRestart(), s.LoadedTokenTime())
			}
		})
	}
}

func TestJudge_RoutineSampleConfirmsOneBadAnswer(t *testing.T) {
	good := Sample{Answer: Answer{Text: "9, 10"}}
	garbled := Sample{Answer: Answer{Text: "!!!!!!!!"}}
	for name, c := range map[string]struct {
		first, second Sample
		badAnswers    int
		wrong         string
	}{
		"both are garbled":           {good, garbled, 1, Repeated},
		"no client has seen it":      {good, garbled, 0, ""},
		"the model has never passed": {garbled, garbled, 1, ""},
		"its one slot is taken":      {good, Sample{Failed: true}, 1, ""},
	} {
		t.Run(name, func(t *testing.T) {
			s := newScene()
			s.Observe(s.work, "m")
			s.Sampled(s.now, c.first, nil)
			s.Observe(evidence.Work{BadAnswers: c.badAnswers}, "m")
			s.Sampled(s.now, c.second, nil)
			s.want(t, c.wrong, false)
		})
	}
}
