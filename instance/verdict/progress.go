// SPDX-License-Identifier: Apache-2.0

package verdict

import (
	"errors"
	"time"

	"github.com/hastate/hastate/instance/preset"
)

// counterState is what the engine's counters have shown. Times are those of Judge.watched.
type counterState struct {
	// hasReading is set once the counters have been read.
	hasReading bool
	// latest is the latest reading.
	latest preset.Progress
	// readAt is when that reading arrived.
	readAt time.Duration
	// readError is why the counters cannot be read, or "" if they can.
	readError string
	// readErrorIsOld is set if readError is from before the server began to serve.
	readErrorIsOld bool
	// unsupported is set if the server has no counters.
	unsupported bool
	// advances counts the readings that showed a step, or a part of a prompt read.
	advances uint64
	// queueMovedAt is when the queue was last empty, or a request last left it.
	queueMovedAt time.Duration
}

// requests returns how many requests the engine has, running or queued.
func requests(reading preset.Progress) uint32 { return reading.Running + reading.Queued }

// hasRecentReading reports whether the counters can be read, and the latest reading is recent.
func (j *Judge) hasRecentReading() bool {
	return j.counters.readError == "" && !j.readingIsStale()
}

// readingIsStale reports whether there has been no reading for several intervals, or none at all.
func (j *Judge) readingIsStale() bool {
	return !j.counters.hasReading || j.watched-j.counters.readAt > MinReadings*j.limits.Interval
}

// Progress records a reading of the counters that began at asked, or the error that prevented it.
func (j *Judge) Progress(asked, now time.Time, reading preset.Progress, err error) {
	j.Pass(now)
	if err != nil {
		j.noteReadError(err)
		return
	}
	j.counters.readError = ""
	j.counters.unsupported = false

	// Readable counters are a sign of life, unless another process than the server provides them.
	if !reading.Aside {
		j.noteAlive()
	}
	j.noteReading(j.watchedAt(asked), reading)
}

// noteReadError records why the counters cannot be read. It keeps the first error of a kind,
// because later ones differ in details such as a port, and would change the verdict's reason each
// time.
func (j *Judge) noteReadError(err error) {
	unsupported := errors.Is(err, preset.ErrUnsupported)
	if j.counters.readError == "" || j.counters.readErrorIsOld || unsupported != j.counters.unsupported {
		j.counters.readError = err.Error()
		j.counters.readErrorIsOld = false
		j.counters.unsupported = unsupported
	}
}

// noteReading records a reading of the counters, and checks the canary and the stall against it.
// askedAt is when the reading began. A stall is measured only up to then, because the engine may
// have made a step since.
func (j *Judge) noteReading(askedAt time.Duration, reading preset.Progress) {
	previous := j.counters.latest
	first := !j.counters.hasReading
	if reading.InStep && !first {
		// During a step the engine does not report its requests, so keep the previous counts. An
		// engine that was idle before thus still gets its canary.
		reading.Running = previous.Running
		reading.Queued = previous.Queued
	}
	j.counters.latest = reading
	j.counters.hasReading = true
	j.counters.readAt = j.watched

	// Record the progress. requestsChanged must come first, because it needs stall.confirming,
	// which progress resets.
	mayHaveNewPrompt := first || j.requestsChanged(previous, reading)
	if first {
		j.noteFirstReading(reading)
	} else {
		j.noteChanges(previous, reading)
	}
	if mayHaveNewPrompt {
		j.stall.mayBePrompt = true
	}

	// Update the other facts that a reading shows.
	if reading.Completed > 0 {
		j.warm = true
	}
	if advanced(previous, reading) {
		j.counters.advances++
	}
	if requests(reading) == 0 {
		j.gate.waited = false
	}
	j.trackQueue(previous, reading)
	j.trackMissing()

	j.checkEngines(askedAt, reading.Engines)
	j.checkCanary(askedAt, reading)
	j.checkStall(askedAt, reading)
}

// advanced reports whether the engine has made a step or read a part of a prompt between two
// readings. An engine that hangs keeps showing the same values.
func advanced(previous, reading preset.Progress) bool {
	return reading.Steps > previous.Steps || reading.Reading != previous.Reading
}

// requestsChanged reports whether the engine may have other requests than at the previous reading.
// It may then be reading a prompt. That holds for fewer requests too: a prompt that was read beside
// others may be left alone when those end.
func (j *Judge) requestsChanged(previous, reading preset.Progress) bool {
	countsChanged := reading.Turnover != previous.Turnover ||
		reading.Running != previous.Running ||
		reading.Queued != previous.Queued
	if reading.Steps > previous.Steps {
		// Without a turnover counter, any step may have replaced one request with another.
		return countsChanged || reading.Turnover == 0
	}
	return countsChanged && !j.onlyCanaryAdded(reading)
}

// noteFirstReading starts the clocks at a process's first reading.
func (j *Judge) noteFirstReading(reading preset.Progress) {
	if reading.Steps > 0 {
		j.warm = true // the process has worked before it was watched
	}
	j.noteSuccess()
}

// noteChanges records the progress that the engine has made between two readings, if any.
func (j *Judge) noteChanges(previous, reading preset.Progress) {
	// Counters that go backward belong to a new engine process. After any progress but a step, the
	// engine may be reading a prompt.
	restarted := reading.Steps < previous.Steps || reading.Turnover < previous.Turnover
	stepped := reading.Steps > previous.Steps
	switch {
	case restarted || reading.Completed > previous.Completed:
		j.noteOutput()
		j.stall.mayBePrompt = restarted || !stepped
	case advanced(previous, reading):
		forClient := j.stepMayBeForClient(reading)
		j.canary.sawStep = true
		j.noteStep(forClient)
		j.stall.mayBePrompt = !stepped
	}
}

// noteOutput records that the engine has produced output for a client, which ends any failure.
func (j *Judge) noteOutput() {
	j.failure = failure{}
	j.probes.failureReports = 0
	j.canary.sawOtherWork = true
	j.canary.abandoned = 0
	j.noteSuccess()
}

// stepMayBeForClient reports whether the step in a reading may have been for a client. A canary
// that is alone in the engine accounts for one step.
func (j *Judge) stepMayBeForClient(reading preset.Progress) bool {
	if reading.Hidden {
		return true // the engine may have requests that it does not show
	}
	canary := &j.canary
	canaryIsAlone := canary.running && !canary.sentBesideWork && canary.abandoned == 0 && requests(reading) == 1
	isCanaryStep := canaryIsAlone && !canary.sawStep
	return requests(reading) > 0 && !isCanaryStep
}

// noteStep records a step, which proves less than output: an engine may count a step that fails, or
// whose result never reaches the client. forClient is unset if the step can only be a canary's.
func (j *Judge) noteStep(forClient bool) {
	// Any step ends a stall.
	j.endStall()
	j.gate.unserved = 0
	if j.failure.cause == CauseDecode || j.failure.cause == CausePrefill {
		j.failure = failure{}
	}
	if forClient {
		j.canary.sawOtherWork = true
		j.canary.abandoned = 0
		j.slow = false
	}

	// No step excuses an error response, and a canary's own step does not excuse its timeout.
	canariesUnresolved := j.canary.outstanding() || j.canary.failures > 0
	if j.canary.gotError || (canariesUnresolved && !forClient) {
		return
	}

	// Any other step shows that the engine works.
	j.failure = failure{}
	j.probes.failureReports = 0
	j.canary.failures = 0
	j.canary.hiddenWork = false
	j.provenAt = j.watched
}
