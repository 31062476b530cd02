// SPDX-License-Identifier: Apache-2.0

package holder

import (
	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/base/clock"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// repromoteTries is how often in a row a repeated promotion may fail before the role moves. The
// first call may still reach a process that is exiting.
const repromoteTries = 3

// noteConnection has the instance told its role again if a connection to it has ended. It may be a
// new process behind a port that never closed.
func (m *machine) noteConnection(now clock.Instant) {
	count := m.status.Disconnects
	if count == 0 || count == m.disconnects { // a status that is not the server's own has 0
		return
	}
	m.disconnects = count
	switch {
	case m.held():
		m.hold.repromoteAt = now
	case m.phase == phaseIdle && m.status.Role == pb.Role_ROLE_PRIMARY:
		m.markUnclean(m.status.Epoch)
	}
}

// tickRepromote repeats the promotion, with its full timeout, when that is due.
func (m *machine) tickRepromote(now clock.Instant) {
	if now < m.hold.repromoteAt || m.hold.promoting {
		return
	}
	m.hold.repromoteAt = never
	if m.hold.hasTimer() {
		return // each renewal repeats Promote anyway
	}
	m.hold.promoting = true
	m.emit(actPromote{lease: m.lease, margin: m.hold.margin, model: m.hold.askedModel, timeout: m.promoteTimeout()})
	m.logf("epoch %d: reconnected to the instance: repeating its promotion", m.lease.Epoch())
}

// afterRepromote handles the result of a repeated promotion.
func (m *machine) afterRepromote(now clock.Instant, e evPromoted) {
	if e.err == nil {
		m.hold.repromoteFailures = 0
		return
	}
	m.hold.repromoteFailures++
	if m.hold.repromoteFailures < repromoteTries && !isFenced(e.err) {
		m.hold.repromoteAt = now.Add(m.hold.renewEvery)
		return
	}
	m.backOff(now, hastate.Reason(e.err))
	m.notePromoteError(now, e, e.err)
	m.abortAndRelease(now, "promotion failed after a reconnection: "+hastate.Reason(e.err))
}
