// SPDX-License-Identifier: Apache-2.0

package balance

import "time"

// windowSample is the time between two samples of a Window. It exceeds the default interval of health checks.
const windowSample = 600 * time.Millisecond

// Window finds how many requests keep a server full whose capacity shows only in its queue. It aims
// for a short queue at the server, because without one it could not tell that the server is full.
// The caller synchronizes it.
type Window struct {
	// Size is 0 until the server has been full.
	Size int

	sampled time.Time
	// running and queued are those of the last sample, and peak is the highest load since.
	running, queued, peak int
}

// Observe takes what the server last reported, and the number of requests that gates have sent to it.
func (w *Window) Observe(now time.Time, running, queued, load int) {
	elapsed := now.Sub(w.sampled)
	if w.peak = max(w.peak, load); elapsed < windowSample {
		return
	}
	enough, hadQueue := running+max(1, running/16), w.queued > 0 && elapsed < 3*windowSample
	switch {
	case queued > 0 && hadQueue && running > 0 && running <= w.running:
		w.Size = enough
	case w.Size == 0:
	case queued > 0: // it may still be reading the prompts of a burst
		w.Size = max(w.Size, enough)
	case running >= w.Size, w.peak >= w.Size && !hadQueue:
		w.Size = 2 * max(w.Size, running)
	}
	w.sampled, w.running, w.queued, w.peak = now, running, queued, load
}

// Bound is the number of requests above which further ones wait at their gates, or 0 if there is none.
// A server on 0.3.0 has none: gates of that release keep it overfull, so no place would ever be free.
func (r Report) Bound() int { return r.Window }

// HasRoom reports whether the server can take another request from the gate that got the report,
// which now has own requests there.
func (r Report) HasRoom(own int) bool {
	if r.Window == 0 { // Own is not reported
		return r.Capacity == 0 || max(r.Running, own) < r.Capacity
	}
	return r.Running-r.Own+own < r.Window
}

// BelowShare reports whether a gate with own requests at a server has less than its share of bound,
// beside so many others. A full server takes its request even so, or the gates that fill the server
// would take each place that they free.
func BelowShare(own, others, bound int) bool { return others > 0 && own < max(1, bound/(others+1)) }
