// SPDX-License-Identifier: Apache-2.0

package raftnode

import (
	"errors"
	"fmt"
	"runtime"
	"strings"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/cluster/member"
	"github.com/hastate/hastate/internal/storage/logstore"
	"github.com/hastate/hastate/transport"
)

// stable is the log store as raft keeps its term and vote in it. Raft panics when
// it cannot save the term, which would end the process with a stack trace and
// without a word to the others. Here raft ends instead, and only raft: the log
// store has told the node already.
type stable struct {
	*logstore.Store
	n *Node
	// opened: NewRaft has saved the term that it has read, the first that is saved and
	// the only one on the goroutine of its caller. Raft's own goroutines begin after it.
	opened bool
}

// entryLog is the log store as raft keeps its entries in it: the transport is told of them.
type entryLog struct {
	*logstore.Store
	transport *transport.Transport
	// scanned is false for as long as NewRaft looks for changes of the configuration, in all that
	// the state does not have.
	scanned *atomic.Bool
	// sendsSnapshot is Node.sendsSnapshot.
	sendsSnapshot func() bool
	// configuration is Node.storedConfiguration.
	configuration *atomic.Uint64
	// failure is Config.StorageFailure.
	failure func() error
	// exit is Node.exitRaft.
	exit func()
}

// GetLog reads an entry. NewRaft does not want to know what commands say.
func (l entryLog) GetLog(index uint64, out *raft.Log) error {
	if !l.scanned.Load() {
		defer l.noteConfigurations(out)
		return l.Outline(index, out)
	}
	err := l.Store.GetLog(index, out)
	if err != nil && !errors.Is(err, raft.ErrLogNotFound) {
		// Raft panics if it cannot read a committed entry to apply it. Its other callers handle the
		// error.
		if pc, _, _, _ := runtime.Caller(1); strings.HasSuffix(runtime.FuncForPC(pc).Name(), ".processLogs") {
			l.exit()
		}
	}
	return err
}

// opening is the transport as raft has it. NewRaft gives it a handler after it has looked through
// the log, and before raft's own goroutines begin, which need whole entries.
type opening struct {
	*transport.Transport
	scanned  *atomic.Bool
	preVotes *preVotes
	// refusedEntry is Node.refusedEntry.
	refusedEntry *atomic.Uint64
	logs         raft.LogStore
	// yields is Node.yields.
	yields func() bool
}

// AppendEntries implements raft.Transport. The leader of a restore that has not reached the others
// stands on a state that they do not have, and nothing of their log fits to it. Raft would send a
// snapshot if it lacked its first entry, and goes on with that for ever otherwise. A peer
// that has no room for the entries needs a snapshot too.
func (o opening) AppendEntries(
	id raft.ServerID,
	at raft.ServerAddress,
	r *raft.AppendEntriesRequest,
	answer *raft.AppendEntriesResponse,
) error {
	fill(o.logs, r)
	err := o.Transport.AppendEntries(id, at, r, answer)
	if err == nil && !answer.Success && answer.Term == r.Term && r.PrevLogEntry == 0 && len(r.Entries) > 0 {
		o.refusedEntry.Store(1)
	}
	if limit, ok := errors.AsType[*hastate.LimitError](err); ok && limit.Limit == hastate.LimitStoreBytes {
		o.refusedEntry.Store(r.PrevLogEntry + uint64(len(r.Entries)))
	}
	return err
}

// RequestPreVote implements raft.WithPreVote.
func (o opening) RequestPreVote(
	id raft.ServerID,
	at raft.ServerAddress,
	r *raft.RequestPreVoteRequest,
	answer *raft.RequestPreVoteResponse,
) error {
	if o.yields() {
		answer.Term = r.Term
		answer.Granted = false
		return nil
	}
	return o.preVotes.ask(id, r, answer, func() error { return o.Transport.RequestPreVote(id, at, r, answer) })
}

// SetHeartbeatHandler implements raft.Transport.
func (o opening) SetHeartbeatHandler(handler func(raft.RPC)) {
	o.scanned.Store(true)
	o.Transport.SetHeartbeatHandler(handler)
}

// StoreLogs stores entries, the newest last.
func (l entryLog) StoreLogs(logs []*raft.Log) error {
	if len(logs) == 0 {
		return nil
	}
	if err := l.failure(); err != nil {
		return err // a leader steps down
	}
	l.noteConfigurations(logs...)
	stored := l.transport.Storing(logs)
	if err := l.Store.StoreLogs(logs); err != nil {
		return err
	}
	stored()
	return nil
}

// StoreLog stores one entry.
func (l entryLog) StoreLog(log *raft.Log) error { return l.StoreLogs([]*raft.Log{log}) }

// handover is raft as membership has it: the transport is told before leadership moves.
type handover struct {
	*raft.Raft
	transport *transport.Transport
	// limit is longer than raft needs, or tries.
	limit time.Duration
}

// LeadershipTransferToServer implements member.Raft.
func (h handover) LeadershipTransferToServer(id raft.ServerID, address raft.ServerAddress) raft.Future {
	h.transport.KeepNothing(h.limit)
	return h.Raft.LeadershipTransferToServer(id, address)
}

// errTerm is why raft could not begin.
var errTerm = errors.New("the term cannot be saved")

// SetUint64 does not return when the term cannot be saved, but for the first time: that
// ends NewRaft with a panic.
func (s *stable) SetUint64(key []byte, value uint64) error {
	err := s.Store.SetUint64(key, value)
	if string(key) != "CurrentTerm" {
		return err
	}
	if !s.opened {
		s.opened = err == nil
		if err != nil {
			panic(fmt.Errorf("%w: %w", errTerm, err)) // startRaft takes it
		}
		return nil
	}
	if err == nil {
		return nil
	}
	s.n.exitRaft()
	return errors.New("not reached")
}

// exitRaft shuts Raft down from its main goroutine, in place of a panic. It does not return.
func (n *Node) exitRaft() {
	<-n.raftReady // it may run before NewRaft has returned
	n.Raft.Shutdown()
	runtime.Goexit() // raft's main goroutine, with what it has deferred
}

// startRaft starts raft over the transport. Raft panics when it cannot save its term, or read an
// entry: of a large log the older ones are read here for the first time, and the log store tells
// the node if they are damaged.
func (n *Node) startRaft() (err error) {
	defer func() {
		why := recover()
		if why == nil {
			return
		}
		if e, ok := why.(error); ok && errors.Is(e, errTerm) {
			err = e
			return
		}
		select {
		case err = <-n.cfg.Halted:
		default:
			panic(why)
		}
	}()
	scanned := new(atomic.Bool)
	n.Raft, err = raft.NewRaft(
		n.raftConfig(),
		n.applier,
		entryLog{
			n.logs, n.Transport, scanned, n.sendsSnapshot, &n.storedConfiguration, n.cfg.StorageFailure, n.exitRaft,
		},
		&stable{Store: n.logs, n: n},
		n.cfg.Dir.Snapshots,
		opening{n.Transport, scanned, &n.preVotes, &n.refusedEntry, n.logs, n.yields},
	)
	if err == nil {
		close(n.raftReady)
	}
	return err
}

// Membership is Raft for membership changes.
func (n *Node) Membership() member.Raft {
	return handover{n.Raft, n.Transport, 4 * n.cfg.Profile.Heartbeat}
}
