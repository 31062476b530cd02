// SPDX-License-Identifier: Apache-2.0

package verdict

import (
	"testing"

	"github.com/hastate/hastate/instance/preset"
)

// A request that goes on being read alone when those beside it have ended is no hang before the
// time for a prefill is over, nor is one that has taken the place of another.
func TestJudge_PromptIsLeft(t *testing.T) {
	for name, after := range map[string]preset.Progress{
		"alone":     {Steps: 9, Running: 1, Turnover: 2},
		"replaced":  {Steps: 9, Running: 2, Turnover: 3},
		"one waits": {Steps: 9, Running: 2, Queued: 1, Turnover: 2},
	} {
		t.Run(name, func(t *testing.T) {
			s, beside := newScene(), preset.Progress{Steps: 8, Running: 2, Turnover: 2}
			s.reads(beside, quick.Interval)
			beside.Steps++
			s.reads(beside, 2*quick.Interval) // all of them may answer
			s.hangs(after, quick.Prefill-2*quick.Interval)
			s.want(t, stReady, "")
			s.hangs(after, 4*quick.Interval)
			s.want(t, stFailed, "longer than a prompt may take")
		})
	}
	s, p := newScene(), preset.Progress{Steps: 8, Running: 2, Turnover: 2}
	s.reads(p, quick.Interval)
	p.Steps++
	s.hangs(p, quick.Decode+4*quick.Interval)
	s.want(t, stFailed, "no progress for 100ms, with 2 requests")
}
