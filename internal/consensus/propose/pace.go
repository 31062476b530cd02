// SPDX-License-Identifier: Apache-2.0

package propose

import "time"

const (
	// crowd is when an entry goes although another is under way: with so many commands, or half of
	// the bytes that an entry may have. Below that, waiting for the other and going with all that
	// have come meanwhile is cheaper, and as fast.
	crowd = 512
	// maxLinger bounds what an entry waits for company.
	maxLinger = 4 * time.Millisecond
	// maxVain bounds for how many entries, 2 to the power of it, none waits after company has not
	// come.
	maxVain = 6
)

// pace decides when the next log entry goes. An entry costs every node the same work however
// many commands are in it. Writers who were answered together write again at about the same
// time: an entry that went with the first of them would make the others wait for a round of
// their own, and the next time again. So it waits a moment for as many as there were, and if
// they do not come, the next ones do not wait.
type pace struct {
	// writers is how many commands were answered by the last entry, or waited when it was.
	writers int
	// round is how long an entry takes, smoothed.
	round time.Duration
	// vain counts the waits in a row in which no other command came.
	vain int
	// rest is how many entries go without a wait.
	rest int
}

// landed notes that an entry was answered, and how many commands wait.
func (p *pace) landed(answered, waiting int, took time.Duration) {
	p.writers = answered + waiting
	if p.round == 0 {
		p.round = took
	}
	p.round += (took - p.round) / 8
}

// company says how many commands the next entry should have, and how long it should wait for
// them.
func (p *pace) company() (commands int, most time.Duration) {
	commands = p.writers - p.writers/8
	if commands < 2 || p.rest > 0 {
		return 1, 0
	}
	return min(commands, crowd), min(p.round/2, maxLinger)
}

// went notes with how many of the commands that it waited for an entry went.
func (p *pace) went(commands, wanted int) {
	switch {
	case p.rest > 0:
		p.rest--
	case commands > wanted/2:
		p.vain = 0
	default:
		p.vain = min(p.vain+1, maxVain)
		p.rest = 1 << p.vain
	}
}
