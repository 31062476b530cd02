// SPDX-License-Identifier: Apache-2.0

package balance

import "time"

// clientMemory is how long a client counts as a competitor after its last request.
const clientMemory = time.Hour

// Clients remembers whether several clients have sent requests lately. The caller synchronizes it.
type Clients struct {
	last any
	// lastAt is when that client was seen.
	lastAt time.Time
	// otherAt is when another client was seen.
	otherAt time.Time
}

// Note records a request of a client, which must be comparable.
func (c *Clients) Note(client any, now time.Time) {
	if client != c.last {
		c.last = client
		c.otherAt = c.lastAt
	}
	c.lastAt = now
}

// Several reports whether more than one client was seen lately.
func (c *Clients) Several(now time.Time) bool { return now.Sub(c.otherAt) < clientMemory }

// Besides reports whether any other client than that one was seen lately.
func (c *Clients) Besides(client any, now time.Time) bool {
	return c.Several(now) || client != c.last && now.Sub(c.lastAt) < clientMemory
}
