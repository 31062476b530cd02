// SPDX-License-Identifier: Apache-2.0

package holder

// reasonResting is why a spare that does not serve refuses a nomination.
const reasonResting = "it is a spare, which starts by itself when its group needs it"

// Join lets a spare take requests and nominations.
func (h *Holder) Join() {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.standby.suspending = false
}

// Rest undoes Join, unless the spare has the lease or may be about to get it. It reports whether
// the spare now rests.
func (h *Holder) Rest() bool {
	group, _ := h.cfg.State.Group(h.cfg.Group)
	h.mu.Lock()
	defer h.mu.Unlock()
	// A nomination reserves the spare, and after a consent its grant may still arrive.
	if freeToLoad(h.snap) && !h.reserved(group) && h.cfg.Clock.Now() >= h.snap.PromisedUntil {
		h.standby.suspending = true
	}
	return h.standby.suspending
}
