// SPDX-License-Identifier: Apache-2.0

package member

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/hashicorp/raft"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/base/retry"
)

const (
	// maxHandovers is how often one call tries to hand leadership over.
	maxHandovers = 3
	// handoverRest is how many heartbeats lie between a handover that failed and the next, at
	// least; it doubles up to maxHandoverRest. While raft hands over, for one heartbeat at the
	// most, it takes no writes. One that fails late costs an election.
	handoverRest    = 4
	maxHandoverRest = 30 * time.Second
	// readyTime is how many heartbeats a node has to get ready to lead. It costs nobody anything.
	readyTime = 4
)

// failures are the handovers that this node has begun in vain, one after the other. They count over
// terms: one that fails may end the term, and the next one the next.
type failures struct {
	count int
	// last is why, notBefore when the next may begin.
	last      error
	notBefore time.Time
}

// Transfer hands leadership to a voter that answers, the most up-to-date one if
// to is empty, and returns who leads then. It does nothing if that node leads
// already. What fails is tried again, after a rest, as long as this node leads
// and ctx allows.
func (m *Membership) Transfer(ctx context.Context, to string) (string, error) {
	if m.cfg.Raft.State() != raft.Leader {
		return "", m.notLeader()
	}
	if to == string(m.cfg.ID) {
		return to, nil
	}
	ctx, cancel := retry.DefaultTimeout(ctx, DefaultTimeout)
	defer cancel()
	var (
		leader raft.ServerID
		last   error
	)
	for range maxHandovers {
		// Other changes of the membership need not wait for that.
		if err := m.rest(ctx); err != nil {
			return "", cmp.Or(last, err)
		}
		found := false
		err := m.change(ctx, func(ctx context.Context, p *plan) error {
			target, err := m.target(ctx, p, raft.ServerID(to), leader)
			if err != nil {
				return cmp.Or(last, err)
			}
			leader = target.ID
			found = true
			return m.hand(ctx, target)
		})
		if err == nil {
			return string(leader), nil
		}
		last = err
		if !found || !errors.As(err, new(*laterError)) {
			break
		}
		if !m.leads() {
			if _, now := m.cfg.Raft.LeaderWithID(); to == "" && now != "" && now != m.cfg.ID {
				return string(now), nil // as good as who was chosen
			}
			break
		}
		m.cfg.Logger.Info("leadership transfer failed", "to", leader, "error", err)
	}
	return "", last
}

// target chooses the next leader. If nobody is named it is another than failed, which may be empty,
// unless there is none.
func (m *Membership) target(ctx context.Context, p *plan, to, failed raft.ServerID) (raft.Server, error) {
	if to != "" {
		s, ok := p.server(to)
		switch {
		case !ok:
			return raft.Server{}, notMember(string(to))
		case s.Suffrage != raft.Voter:
			return raft.Server{}, refuse("%s is a replica and cannot lead: promote it first", to)
		case !m.awaitAnswer(ctx, to):
			return raft.Server{}, later("%s does not respond: leadership can only be transferred to a reachable node",
				to)
		}
		return s, nil
	}
	var best raft.Server
	var newest uint64
	for _, s := range p.conf.Servers {
		if s.Suffrage != raft.Voter || s.ID == m.cfg.ID || !m.reachable(s.ID) {
			continue
		}
		seen, _ := m.cfg.Seen(s.ID)
		if best.ID == "" || best.ID == failed || s.ID != failed && seen.Applied > newest {
			best = s
			newest = seen.Applied
		}
	}
	if best.ID == "" {
		return raft.Server{}, later("cannot transfer leadership: no other voter responds")
	}
	return best, nil
}

// awaitAnswer reports whether a node answers, or does soon: it may have been started a moment ago.
func (m *Membership) awaitAnswer(ctx context.Context, id raft.ServerID) bool {
	return retry.PollFor(ctx, readyTime*m.cfg.Heartbeat, answerPoll, func() bool { return m.reachable(id) })
}

// hand performs one transfer, to a node that can lead now. raft finds out only after it has stopped
// to take writes: it gives up at once if the connection to a node that was started anew does not
// stand yet, and waits in vain for one that has not caught up. The mark of a transfer that was
// given up while raft waits for a node can stay, and block every write of the next term in which
// this node leads: the watchdog ends the node then.
func (m *Membership) hand(ctx context.Context, to raft.Server) error {
	if left, failed := m.resting(); left > 0 {
		return later("another leadership transfer just failed: %v", failed)
	}
	ready, cancel := context.WithTimeout(ctx, readyTime*m.cfg.Heartbeat)
	defer cancel()
	if err := m.cfg.CanLead(ready, to.ID); err != nil {
		return later("%s is not ready to lead: %v", to.ID, err)
	}
	done := make(chan error, 1)
	// raft ends the transfer itself after an election timeout.
	go func() { done <- m.cfg.Raft.LeadershipTransferToServer(to.ID, to.Address).Error() }()
	select {
	case err := <-done:
		if err == nil {
			m.awaitLeader(ctx, to.ID)
		}
		switch _, leader := m.cfg.Raft.LeaderWithID(); leader {
		case to.ID:
			err = nil // it may have taken its time
		case "":
		default: // it may have lost the election that it was to win
			err = cmp.Or(err, fmt.Errorf("%s is the leader", leader))
		}
		m.note(err)
		if err != nil {
			return fmt.Errorf("transfer leadership to %s: %w", to.ID, later("%v", err))
		}
	case <-ctx.Done():
		m.note(ctx.Err())
		return &hastate.OutcomeUnknownError{
			Reason: fmt.Sprintf("leadership was offered to %s, which has not taken it yet", to.ID),
		}
	}
	m.cfg.Logger.Info("leadership transferred", "to", to.ID)
	return nil
}

// note remembers how a handover has ended.
func (m *Membership) note(err error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if err == nil {
		m.failed = failures{}
		return
	}
	rest := min(handoverRest*m.cfg.Heartbeat<<min(m.failed.count, 10), maxHandoverRest)
	m.failed = failures{count: m.failed.count + 1, last: err, notBefore: time.Now().Add(rest)}
}

// resting is how long the next handover has to wait, and for what.
func (m *Membership) resting() (time.Duration, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	return time.Until(m.failed.notBefore), m.failed.last
}

// rest waits until the next handover may begin, or this node leads no more. It refuses that if it
// is later than ctx allows.
func (m *Membership) rest(ctx context.Context) error {
	for m.leads() {
		left, failed := m.resting()
		if left <= 0 {
			return nil
		}
		if end, _ := ctx.Deadline(); time.Until(end) <= left {
			return later("the last leadership transfer failed (%v): try again in %v",
				failed, left.Round(100*time.Millisecond)+100*time.Millisecond)
		}
		if retry.Sleep(ctx, min(left, m.cfg.Heartbeat)) != nil {
			return later("the last leadership transfer failed: %v", failed)
		}
	}
	return nil
}

// awaitLeader waits until this node has heard from the new leader, at most two
// heartbeats: what follows is easier for callers who then know whom to ask.
func (m *Membership) awaitLeader(ctx context.Context, id raft.ServerID) {
	retry.PollFor(ctx, 2*m.cfg.Heartbeat, answerPoll, func() bool {
		_, leader := m.cfg.Raft.LeaderWithID()
		return leader == id
	})
}
