// SPDX-License-Identifier: Apache-2.0

package balance

import "time"

const (
	// windowSample is the time between two samples of a Window. It exceeds the default interval of
	// health checks.
	windowSample = 600 * time.Millisecond
	// initialWindow is where a slow start begins.
	initialWindow = 16
	// maxUnseenWindow is how far a window grows fast before the server has shown any running request.
	// It is a common default for the size of a batch.
	maxUnseenWindow = 256
	// slotsMemory is short, because a server has fewer slots while its prompts are long.
	slotsMemory = 5 * time.Minute
)

// Window finds how many requests keep a server full whose capacity shows only in its queue. It aims
// for a short queue at the server, because without one it could not tell that the server is full.
// The caller synchronizes it.
type Window struct {
	// Size is 0 while there is no limit. The zero Window has none until the server has been full.
	Size int
	// Slots is how many requests the server ran when it was last full. It is 0 if that was not
	// within slotsMemory, or if the server has run more since.
	Slots int
	// fullAt is when the server was last full.
	fullAt time.Time
	// FirstFullAt is when it was full for the first time, or zero. Until then, Size is a guess.
	FirstFullAt time.Time
	// PeakRunning is the highest number of running requests that the server has reported. It starts
	// over slotsMemory after peakRunningAt.
	PeakRunning   int
	peakRunningAt time.Time

	// probed is set if the caller calls Probe.
	probed bool
	// settled is set from when the server is full until it takes more requests.
	settled bool
	// lastProbe is more current than a health check.
	lastProbe reading
	last      reading
	// peak is the highest load since the last sample.
	peak int
	// admitted counts the requests since the last sample.
	admitted int
	// output is the latest argument of CountOutput, and sampledOutput that at the last sample.
	output        uint64
	sampledOutput uint64
}

// reading is what a server has reported.
type reading struct {
	at      time.Time
	running int
	queued  int
}

// enough is the size that gives the server a short queue.
func (r reading) enough() int { return r.running + max(1, r.running/16) }

// SlowStart returns a window that starts small, and grows as fast as Probe shows that the server
// runs its requests. So even the first burst waits at the gates.
func SlowStart() Window { return Window{Size: initialWindow, probed: true} }

// wasFull reports whether the server has ever been full.
func (w *Window) wasFull() bool { return !w.FirstFullAt.IsZero() }

// WantsProbe reports whether the window may be holding back requests that the server could run.
func (w *Window) WantsProbe(load int) bool { return w.probed && !w.settled && load >= w.Size }

// Admit counts a request that the server is sent.
func (w *Window) Admit() { w.admitted++ }

// CountOutput takes a counter that grows with each part of the server's output.
func (w *Window) CountOutput(parts uint64) { w.output = parts }

// Probe takes what the server reports right now.
func (w *Window) Probe(now time.Time, running, queued int) {
	w.lastProbe = reading{now, running, queued}
	w.grow(w.lastProbe)
}

// grow keeps a window that has not settled ahead of the server.
func (w *Window) grow(r reading) {
	size := r.enough() // it may still be reading the prompts of a burst
	if r.queued == 0 && (!w.wasFull() || r.running >= w.Size) {
		size = 2 * r.running
	}
	if w.probed && !w.settled && size > w.Size {
		w.Size = size
		w.last = r
		w.peak = 0
		w.admitted = 0
	}
}

// Observe takes the result of the last health check, and the number of requests that gates have
// sent to the server.
func (w *Window) Observe(now time.Time, running, queued, load int) {
	r := reading{now, running, queued}
	if now.Sub(w.lastProbe.at) < windowSample {
		r.running = w.lastProbe.running
		r.queued = w.lastProbe.queued
	} else if !w.wasFull() {
		w.grow(r)
	}
	if r.running > w.Slots || now.Sub(w.fullAt) > slotsMemory {
		w.Slots = 0
	}
	if r.running >= w.PeakRunning || now.Sub(w.peakRunningAt) > slotsMemory {
		w.PeakRunning = r.running
		w.peakRunningAt = now
	}
	elapsed := now.Sub(w.last.at)
	w.peak = max(w.peak, load)
	if elapsed < windowSample {
		return
	}

	// Output without running requests shows that the counts are old, but not how large the server is.
	hadOutput := w.output != w.sampledOutput && elapsed < 3*windowSample
	worksUnseen := hadOutput && r.running == 0 && w.Size < maxUnseenWindow
	w.sampledOutput = w.output

	switch hadQueue := w.last.queued > 0 && elapsed < 3*windowSample; {
	case r.queued > 0 && hadQueue && r.running > 0 && r.running <= w.last.running:
		// R may lack requests that have just ended.
		w.Size = w.last.enough()
		w.Slots = w.last.running
		w.fullAt = now
		if !w.wasFull() {
			w.FirstFullAt = now
		}
		w.settled = true
	case w.Size == 0:
	case r.queued > 0:
		w.Size = max(w.Size, r.enough())
	case r.running < w.Size && (w.peak < w.Size || hadQueue): // the window is not what limits the server
	case w.probed && !w.wasFull() && r.running >= initialWindow: // its counts may lag behind
		w.Size *= 2
	case w.probed && !w.wasFull() && worksUnseen:
		w.Size = min(4*w.Size, maxUnseenWindow) // no request should wait for counts that are seconds away
	case w.probed && (r.running > w.Size/2 || w.admitted < 2*w.Size):
		// It is nearly full, or its requests have not reached the scheduler yet. Probes will show
		// if it has room.
		step := max(1, w.Size/16)
		if !w.wasFull() { // its counts may be from before the burst
			w.Size = max(w.Size, load) // a batch may have come before the window applied
			step = max(1, w.Size/8)
		}
		w.Size = max(w.Size, r.running) + step
		w.settled = false
	default: // short requests spend most of their time outside the scheduler
		w.Size = 2 * max(w.Size, r.running)
		w.settled = false
	}
	w.last = r
	w.peak = load
	w.admitted = 0
}

// Ceiling is the load at which a full server takes no urgent request either. A learned window may
// have shrunk below what its slow start admitted. A batch that came before it applied may be far
// larger still, and must leave room for urgent requests.
func (r Report) Ceiling() int {
	if r.Learned && r.Window > 0 {
		window := max(r.Window, initialWindow)
		return max(window, r.Unlimited) + window
	}
	return 2 * r.Window
}

// BelowShare reports whether a gate with own requests at a server has less than its share of bound.
// A full server takes its request even so, or the gates that fill the server would take each slot
// that they free. clients is the number of the gate's clients that wait for slots.
func (r Report) BelowShare(own, clients, bound int) bool {
	if r.OtherClients == 0 {
		return false // no other gate has requests there
	}
	share := bound * clients / (clients + r.OtherClients)
	return own < max(1, share)
}
