// SPDX-License-Identifier: Apache-2.0

package tracker

import (
	"errors"
	"time"

	"github.com/hastate/hastate/internal/engine/preset"
)

// An engine crawls if its queue is long, and it makes few steps and completes nothing for a while.
const (
	longQueue = 100
	crawlStep = 500 * time.Millisecond
	crawlTime = 15 * time.Second
)

// counters is what the engine's counters have shown.
type counters struct {
	// latest is the latest reading.
	latest preset.Progress
	// readAt is when it arrived, or 0 if there has been none.
	readAt time.Duration
	// emptyAt is when a reading last showed no request of a client.
	emptyAt time.Duration
	// listedClients is set if the engine had a client's request when it last reported its requests.
	listedClients bool
	// changedAt is when a reading last showed that a prompt may have begun.
	changedAt time.Duration
	// turnedAt is when a reading last showed a completed request or no long queue, and turnedSteps is
	// its step counter.
	turnedAt    time.Duration
	turnedSteps uint64
	// advances counts the readings that showed a step, or a part of a prompt read.
	advances uint64
	// lag is for how long they stood after the process's first success. Late counters pause for that
	// long whenever work begins.
	lag time.Duration

	// readError is why the counters cannot be read, or nil.
	readError error
	// errorIsOld is set if readError is from before the server began to serve.
	errorIsOld bool
	// unsupported is set if the server has no counters.
	unsupported bool
}

// Counters records a reading of the engine's counters, or the error that prevented it.
func (t *Tracker) Counters(now time.Time, reading preset.Progress, err error) {
	t.Pass(now)
	if err != nil {
		t.noteReadError(err)
	} else {
		t.noteReading(reading)
	}
	t.evaluate()
}

// noteReadError keeps the first error of a kind, because later ones differ in details such as a
// port, and would change the decision's reason each time.
func (t *Tracker) noteReadError(err error) {
	unsupported := errors.Is(err, preset.ErrUnsupported)
	if t.counters.readError == nil || t.counters.errorIsOld || unsupported != t.counters.unsupported {
		t.counters.readError = err
		t.counters.errorIsOld = false
		t.counters.unsupported = unsupported
	}
}

func (t *Tracker) noteReading(reading preset.Progress) {
	// Readable counters are a sign of life, unless another process than the server provides them.
	if !reading.Aside {
		t.noteResponse()
	}

	previous := t.counters.latest
	first := t.counters.readAt == 0
	if reading.InStep && !first { // during a step the engine does not report its requests
		reading.Running = previous.Running
		reading.Queued = previous.Queued
	}
	hadClients := !first && t.shownClients() > 0
	t.counters.latest = reading
	t.counters.readAt = t.now
	t.counters.readError = nil
	t.counters.unsupported = false
	t.canary.abandoned = min(t.canary.abandoned, requests(reading))

	if !reading.InStep {
		t.counters.listedClients = t.shownClients() > 0
	}
	if !hadClients || t.shownClients() == 0 {
		t.counters.emptyAt = t.now
	}
	if first || reading.Queued < longQueue || reading.Completed != previous.Completed {
		t.counters.turnedAt = t.now
		t.counters.turnedSteps = reading.Steps
	}
	if first {
		t.warm = t.warm || reading.Steps > 0 || reading.Completed > 0 // it has worked before it was watched
		t.counters.changedAt = t.now
	} else {
		t.noteChanges(previous, reading)
	}
	t.noteEngines(reading)
}

// noteChanges records the progress that the engine has made between two readings, if any.
func (t *Tracker) noteChanges(previous, reading preset.Progress) {
	stepped := reading.Steps > previous.Steps
	readsPrompt := reading.Reading != previous.Reading
	restarted := reading.Steps < previous.Steps || reading.Turnover < previous.Turnover
	if stepped || readsPrompt {
		t.counters.advances++
	}
	t.measureLag()

	// Without a turnover counter, any step may have replaced one request with another. A canary in a
	// stall changes the counts too, but is no prompt.
	countsChanged := reading.Turnover != previous.Turnover || requests(reading) != requests(previous)
	byCanary := !stepped && t.canary.sentAt > t.progressAt
	hasNewRequest := (countsChanged && !byCanary) || (reading.InStep && !t.counters.listedClients)
	if hasNewRequest || (readsPrompt && !stepped) || reading.Turnover == 0 {
		t.counters.changedAt = t.now
	}

	switch {
	case reading.Completed > previous.Completed:
		t.noteSuccess()
	case restarted, readsPrompt, stepped && t.stepsReachClients():
		t.noteProgress()
		t.warm = t.warm || (stepped && t.shownClients() > 0)
	}
}

// measureLag updates counters.lag. Counters that stand for as long as a stall are not late: they leave
// out such requests.
func (t *Tracker) measureLag() {
	if t.counters.advances > 0 || t.firstSuccessAt == 0 {
		return
	}
	t.counters.lag = t.now - t.firstSuccessAt
	if t.counters.lag >= ejectAfter {
		t.counters.lag = 0
	}
}

// stepsReachClients reports whether a step counts as progress. While a canary gets no answer, the
// step may be its own, or the server may lose all output.
func (t *Tracker) stepsReachClients() bool {
	reading := t.counters.latest
	if !t.canary.unanswered() || reading.Hidden || reading.Queued > 0 {
		return true
	}
	return t.shownClients() > 0 && !t.missesRequests() && t.work.StreamPause < ejectAfter
}

// crawls reports whether the engine makes progress, but too little for the requests that wait. Long
// prompts look the same, so that is only a warning.
func (t *Tracker) crawls() bool {
	lasted := t.counters.readAt - t.counters.turnedAt
	steps := float64(t.counters.latest.Steps - t.counters.turnedSteps)
	return t.countsSteps() && lasted >= crawlTime && steps < float64(lasted/crawlStep)
}

// requests returns how many requests the engine has, running or queued.
func requests(reading preset.Progress) int { return int(reading.Running + reading.Queued) }

// shownClients returns how many requests of clients wait for the engine, by its counters.
func (t *Tracker) shownClients() int {
	reading := t.counters.latest
	if t.counters.readError != nil {
		return 0
	}
	return max(0, requests(reading)-int(reading.Parked)-t.ownRequests())
}

// missesRequests reports whether the gate has long waited for more requests than the counters show.
func (t *Tracker) missesRequests() bool { return t.work.Old > requests(t.counters.latest) }

// hasRecentReading reports whether the counters can be read, and the latest reading is recent.
func (t *Tracker) hasRecentReading() bool { return t.counters.readError == nil && !t.readingIsStale() }

// readingIsStale reports whether there has been no reading for several intervals, or none at all.
func (t *Tracker) readingIsStale() bool {
	return t.counters.readAt == 0 || t.now-t.counters.readAt > recentIntervals*t.cfg.Interval
}

// countsSteps reports whether the counters move whenever the engine works. Those of a server that
// responds to nothing cannot be read, and still do.
func (t *Tracker) countsSteps() bool {
	readable := t.counters.readError == nil || t.unresponsive()
	return t.counters.readAt > 0 && !t.counters.latest.Hidden && readable
}
