// SPDX-License-Identifier: Apache-2.0

package tracker

import (
	"testing"
	"time"

	"github.com/hastate/hastate/internal/engine/evidence"
	"github.com/hastate/hastate/internal/engine/preset"
	"github.com/hastate/hastate/internal/status/condition"
)

// swappingWorld returns a server with the models a and b in memory, and a function for an interval in
// which b gives a client a wrong text, and a gives one a good text.
func swappingWorld(t *testing.T) (w *world, complain func()) {
	t.Helper()
	w = newWorld(t, Config{Limits: Defaults, SmallCache: true})
	w.readErr = preset.ErrUnsupported
	w.answer.Text = "!!!!!!!!"
	w.Swaps(evidence.Memory{Models: []string{"a", "b"}})
	return w, func() {
		w.seen.BadAnswers++
		w.seen.BadModel = "b"
		w.seen.GoodAnswers++
		w.seen.Output++
	}
}

func TestSwap_AWrongModelIsUnloadedOnce(t *testing.T) {
	w, complain := swappingWorld(t)
	unload := func() {
		w.becomes(ejected, 0, time.Minute, complain)
		w.wantCause(condition.WrongAnswers, "the answers of b are one repeated token")
		w.stays(ejected, time.Hour, nil) // a restart would end the requests of a
		if first, second := w.TakeModelToUnload(), w.TakeModelToUnload(); first != "b" || second != "" {
			t.Fatalf("it unloads %q, and then %q", first, second)
		}
		w.leaves()
		w.Swaps(evidence.Memory{Models: []string{"a"}})
		w.stays(ok, time.Minute, nil) // an ejected server would never load the model
		w.Swaps(evidence.Memory{Models: []string{"b"}})
	}

	unload()
	w.becomes(ejected, 0, time.Minute, complain)
	w.stays(ejected, time.Hour, complain)
	w.wantCause(condition.StillWrong, "also after a restart")
	if model := w.TakeModelToUnload(); model != "" {
		t.Errorf("it unloads %s again", model)
	}

	wrong := w.answer
	w.answer = sampleAt(slowToken)
	w.leaves()
	w.becomes(ok, 0, time.Minute, nil)
	w.answer = wrong
	unload()
}

func TestSwap_NoSampleLoadsAModel(t *testing.T) {
	w, complain := swappingWorld(t)
	w.stays(ok, time.Minute, nil)
	w.seen.AwaitsLoad = true
	w.stays(ok, time.Minute, complain)
	w.seen.AwaitsLoad = false
	w.Swaps(evidence.Memory{Models: []string{"a"}})
	w.stays(ok, time.Minute, complain)
	if w.samples.count > 0 {
		t.Errorf("it has sent %d samples", w.samples.count)
	}
}

func TestSwap_AModelWithoutSamplesExcusesNoOther(t *testing.T) {
	w, complain := swappingWorld(t)
	w.result = evidence.ErrNoSample
	w.stays(ok, time.Minute, complain)
	w.result = nil
	w.becomes(ejected, 0, time.Minute, complain)
}
