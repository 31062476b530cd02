// SPDX-License-Identifier: Apache-2.0

package transport

import "github.com/hashicorp/raft"

// Raft writes an entry to the log of the leader and sends it to the others after that, so that a
// command waits for two writes to disk, one after the other. Here the entry is on its way while the
// leader writes. Raft's rules allow it (Ongaro, "Consensus: Bridging Theory and Practice", 10.2.1):
// an entry is committed when a majority has it on disk, whoever that is, and the leader counts
// itself only when its own write has ended. A leader that fails meanwhile leaves an entry that it
// may not have itself. The next leader keeps it or clears it, as any other that was not committed.
// There never is another entry of that index and term: this node leads again in a later term at the
// earliest.

// early are entries that this node writes to its log.
type early struct {
	entries []*raft.Log
	// stored is closed when they are on disk here. Raft is not told before that another node has
	// them: it would look for the newest in its own log as soon as it has to send something anew,
	// not find it, and send a snapshot instead.
	stored chan struct{}
}

// Storing tells the transport that this node is about to write entries to its log, one at least. If
// it leads, they go to those followers that have all before them. The entries must not be changed
// any more. It does not wait. stored is to be called when they are on disk, before Raft goes on:
// Raft then has something to send, and its calls are not kept any longer. Without it they never
// are.
func (t *Transport) Storing(entries []*raft.Log) (stored func()) {
	t.noteConfigurations(entries)
	e := early{entries, make(chan struct{})}
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, p := range t.peers {
		if l := p.pipeline.Load(); l != nil {
			select {
			case l.early <- e:
			default: // Raft sends them, as it does without this
			}
		}
	}
	return func() {
		close(e.stored)
		t.stored(entries[len(entries)-1].Index)
	}
}

// sendEarly sends entries that Raft has not asked to be sent yet, if they are what the peer lacks.
// Called with send held.
func (l *pipeline) sendEarly(e early) error {
	first := e.entries[0]
	if first.Term != l.told.term || first.Index != l.told.last+1 || !follow(e.entries) || l.gathers() ||
		!l.p.t.opts.Serving() || !l.p.t.watch.surelyLeads(first.Term) {
		return nil
	}
	committed, _ := l.p.t.commits.idle(0, 0)
	if err := l.append(e.entries, committed, e.stored); err != nil {
		return err
	}
	l.newestEarly = l.told.last
	return nil
}

// follow reports whether entries are of one term and without a gap.
func follow(entries []*raft.Log) bool {
	for i, e := range entries {
		if e.Index != entries[0].Index+uint64(i) || e.Term != entries[0].Term {
			return false
		}
	}
	return true
}

// notSent is args without the entries that were sent early: the answer to those is on its way to
// Raft. Called with send held.
func (l *pipeline) notSent(args *raft.AppendEntriesRequest) *raft.AppendEntriesRequest {
	n := 0
	for n < len(args.Entries) && args.Entries[n].Index <= l.newestEarly {
		n++
	}
	if n == 0 {
		return args
	}
	rest := *args
	rest.PrevLogEntry = args.Entries[n-1].Index
	rest.PrevLogTerm = args.Entries[n-1].Term
	rest.Entries = args.Entries[n:]
	return &rest
}
