// SPDX-License-Identifier: Apache-2.0

package tracker

import (
	"slices"

	"github.com/hastate/hastate/internal/engine/evidence"
	"github.com/hastate/hastate/internal/status/condition"
)

// swapping is what is known about a server that loads its models as requests name them. Its faults
// belong to one model in memory, and end when that leaves. A sample of any other model would load it.
type swapping struct {
	// active is set for such a server.
	active   bool
	inMemory []string
	// sampled is the model of the latest sample.
	sampled string
	// restartedFor is a model whose wrong answers have had their one restart, until it passes a sample.
	restartedFor string
}

// Swaps records what such a server has in memory.
func (t *Tracker) Swaps(memory evidence.Memory) {
	t.swap.active = true
	t.swap.inMemory = memory.Models

	if t.fault.code == condition.WrongAnswers && !slices.Contains(memory.Models, t.swap.sampled) {
		if t.fault.restarted {
			t.swap.restartedFor = t.swap.sampled
		}
		t.fault = fault{}
	}
}

// TakeModelToUnload returns a model that such a server is to unload now, or "". Each has a process of
// its own, so that is the one restart for its wrong answers, and the other models keep running.
func (t *Tracker) TakeModelToUnload() string {
	isDue := t.swap.active && t.fault.code == condition.WrongAnswers && t.fault.count >= t.cfg.Canaries
	if !isDue || t.fault.restarted {
		return ""
	}
	t.fault.noteRestart()
	return t.swap.sampled
}

// ModelToSample returns the model that such a server's next sample is for. It is "" if none is
// suspected, or if the suspect is not in memory.
func (t *Tracker) ModelToSample() string {
	suspect := ""
	switch {
	case t.fault.code == condition.WrongAnswers:
		suspect = t.swap.sampled
	case t.clientsComplain(0):
		suspect = t.work.BadModel
	case t.samples.count < firstSamples:
		suspect = t.swap.restartedFor
	}
	if !slices.Contains(t.swap.inMemory, suspect) {
		return ""
	}
	return suspect
}

// swapWantsSample is WantsSample for such a server. Its models differ in speed, so it gives samples
// only to have their text judged.
func (t *Tracker) swapWantsSample(due, rested bool) bool {
	switch {
	case t.ModelToSample() == "" || t.fault.code == condition.Errors:
		return false
	case t.work.AwaitsLoad: // the model may be about to make room, and the sample would bring it back
		return false
	case t.fault.code != condition.WrongAnswers && t.clientsComplain(0):
		return t.clientsComplain(t.samples.sentAt) && (rested || !t.samples.testedRun)
	}
	return due
}

// noteSwapSample is the part of SampleEnded that judges a sample of such a server. After an error, the
// next suspect may be a model that can give one.
func (t *Tracker) noteSwapSample(sample evidence.Sample, err error) {
	hadRestart := t.swap.sampled == t.swap.restartedFor
	isWrong := t.fault.code == condition.WrongAnswers
	switch {
	case err != nil:
	case sample.Defect() == "":
		t.noteSuccess()
		if isWrong {
			t.fault = fault{}
		}
		if hadRestart {
			t.swap.restartedFor = ""
		}
	case isWrong || t.clientsComplain(0):
		t.fault.note(t.now, condition.WrongAnswers,
			"a canary confirmed that the answers of "+t.swap.sampled+" are "+sample.Defect())
		t.fault.restarted = t.fault.restarted || hadRestart
	}
}
