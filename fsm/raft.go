// SPDX-License-Identifier: Apache-2.0

package fsm

import (
	"bytes"
	"fmt"

	"github.com/hashicorp/raft"
	bolt "go.etcd.io/bbolt"
	"google.golang.org/protobuf/proto"

	"github.com/hastate/hastate/internal/state"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// Apply applies one log entry. The response is a []*pb.Result, one for each
// command; nil for an entry that was applied before; an error if the Machine
// was halted.
func (m *Machine) Apply(l *raft.Log) any {
	return m.ApplyBatch([]*raft.Log{l})[0]
}

// ApplyBatch applies log entries in order.
func (m *Machine) ApplyBatch(logs []*raft.Log) []any {
	out := make([]any, len(logs))
	for i, l := range logs {
		out[i] = m.applyLog(l)
		if l.Type == raft.LogCommand && len(l.Data) == 0 {
			m.takeCheckpoint(l.Index)
		}
	}
	m.progress.wake()
	return out
}

func (m *Machine) applyLog(l *raft.Log) (response any) {
	if m.seen(l.Index) {
		return nil
	}
	var entry *pb.Entry
	if l.Type == raft.LogCommand {
		var err error
		if entry, err = state.DecodeEntry(l.Data); err != nil {
			return m.halt(fmt.Errorf("log entry %d of term %d: %w", l.Index, l.Term, err))
		}
	}
	if err := m.waitForFlusher(); err != nil {
		return err
	}
	m.readAhead(entry)
	m.mu.Lock()
	defer m.finishApply(&response)
	if m.failed != nil {
		return m.failed
	}
	switch l.Type {
	case raft.LogCommand:
		response = m.applyEntry(l.Index, entry)
	case raft.LogConfiguration:
		m.setConfiguration(l.Index, raft.DecodeConfiguration(l.Data))
	}
	m.reach(l.Index, l.Term)
	if m.active.bytes >= m.flushBytes() {
		m.wakeFlusher()
		m.behind.Store(m.active.bytes >= lagFactor*m.opts.FlushBytes)
	}
	return response
}

// readFailure is the panic that abandons an entry for which the state file cannot be read.
type readFailure struct{ error }

// finishApply releases mu. After an abandoned entry it halts the Machine first, so that the partly
// applied state is neither read nor flushed.
func (m *Machine) finishApply(response *any) {
	switch p := recover().(type) {
	case nil:
		m.mu.Unlock()
	case readFailure:
		m.endApplyTx()
		*response = m.haltAndUnlock(p.error)
	default:
		m.mu.Unlock()
		panic(p)
	}
}

// seen is the guard against applying an entry twice: after a restart Raft
// delivers again what the file may already include, and a compare-and-set, an
// append or a grant must not meet its own effect.
func (m *Machine) seen(index uint64) bool {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return index <= m.applied
}

// maxPending is about how many bytes of session values the events of an entry keep until they are
// published. One entry may have tens of thousands of changes of a large session: each has a value
// of its own.
const maxPending = 4 << 20

// applyEntry applies the commands of an entry. mu is held.
func (m *Machine) applyEntry(index uint64, entry *pb.Entry) []*pb.Result {
	results := make([]*pb.Result, 0, len(entry.GetCommands()))
	e := state.Env{Index: index, Wall: entry.GetWallUnixMs()}
	for _, cmd := range entry.GetCommands() {
		results = append(results, m.state.Apply(e, cmd))
		if m.state.Pending >= maxPending {
			m.publish()
		}
	}
	m.endApplyTx()
	m.publish()
	m.publishSettings()
	return results
}

// publish gives the events of an entry, or of its commands so far, to those who wait for them. They
// find the state as it is after the entry: mu is held.
func (m *Machine) publish() {
	s := m.state
	wake := s.Renewed
	for i := range s.Events {
		wake = wake || wakes(&s.Events[i])
		if isRemoval(s.Events[i].Session.GetSession()) {
			m.settingsChanged.wake()
		}
		if group := changedGroup(&s.Events[i]); group != "" {
			m.changedIn.wake(group)
		}
	}
	if m.expiry != nil {
		m.expiry.note(s)
	}
	m.residue.note(s.Events, m.applied)
	if s.Leaped {
		s.Leaped = false
		wake = true
		m.ring.reset(s.Revision)
		m.changedIn.wakeAll()
	} else {
		m.ring.add(s.Events)
	}
	clear(s.Events)
	s.Events = s.Events[:0]
	s.Opened = s.Opened[:0]
	s.Forgotten = s.Forgotten[:0]
	s.Pending = 0
	s.Renewed = false
	s.Aged = false
	if wake {
		m.changed.wake()
	}
}

// StoreConfiguration notes Raft's configuration. Raft calls it in place of
// ApplyBatch when it does not batch.
func (m *Machine) StoreConfiguration(index uint64, c raft.Configuration) {
	if m.seen(index) {
		return
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.failed != nil {
		return
	}
	// The term of the entry is not told; the last one known is a lower bound.
	m.setConfiguration(index, c)
	m.reach(index, m.term)
	m.progress.wake()
}

// setConfiguration keeps the newest configuration. mu is held.
func (m *Machine) setConfiguration(index uint64, c raft.Configuration) {
	m.configuration = raft.EncodeConfiguration(c)
	m.configurationIndex = index
	m.changed.wake()
}

// Configuration is the newest one that was applied, and the index of its entry:
// the prevIndex of the next change.
func (m *Machine) Configuration() (raft.Configuration, uint64) {
	m.mu.RLock()
	defer m.mu.RUnlock()
	if len(m.configuration) == 0 {
		return raft.Configuration{}, m.configurationIndex
	}
	c := m.lastConfiguration.Load()
	if c == nil || !bytes.Equal(c.encoded, m.configuration) {
		c = &decodedConfiguration{raft.DecodeConfiguration(bytes.Clone(m.configuration)), m.configuration}
		m.lastConfiguration.Store(c)
	}
	return c.Clone(), m.configurationIndex
}

// decodedConfiguration is cached because a gate reads the configuration for each balanced request.
type decodedConfiguration struct {
	raft.Configuration
	encoded []byte
}

// store is the Machine as the Store of its state. mu is held for writing.
type store struct{ *Machine }

func (m store) FindSession(key string) (n uint32, revision, created uint64) {
	return m.index.lookup(key)
}

func (m store) Get(t state.Table, key string) proto.Message {
	if m.state.Counts.Tables[t] == 0 {
		return nil // Each write asks for its group, and many clusters have none.
	}
	if rec, known := m.aboveFile(t, key); known {
		return rec
	}
	rec, err := inFile(m.beginApplyTx(), t, key)
	if err != nil {
		// Going on would make this node's state another one than that of the others.
		panic(readFailure{m.damaged(err)})
	}
	return rec
}

func (m store) ReadSession(n uint32) *pb.Session {
	e := m.index.at(n)
	if x, known := m.sessionAboveFile(e); known {
		return x
	}
	x, err := e.read(m.beginApplyTx(), m.index.key(n))
	if err != nil {
		panic(readFailure{m.damaged(err)}) // as in Get
	}
	return x
}

func (m *Machine) beginApplyTx() *bolt.Tx {
	if m.applyTx == nil {
		tx, err := m.db.Begin(false)
		if err != nil {
			panic(fmt.Errorf("fsm: read the state file: %w", err))
		}
		m.applyTx = tx
	}
	return m.applyTx
}

func (m store) SetSession(n uint32, key string, x *pb.Session) {
	n = m.index.write(n, key, x)
	m.active.setSession(m.index.at(n), n, key, x)
}

func (m store) Put(t state.Table, key string, rec proto.Message) {
	m.active.set(t, key, rec)
}

func (m store) Delete(t state.Table, key string) { m.active.set(t, key, nil) }

// endApplyTx lets go of the file. mu is held.
func (m *Machine) endApplyTx() {
	if m.applyTx == nil {
		return
	}
	if err := m.applyTx.Rollback(); err != nil {
		panic(fmt.Errorf("fsm: finish reading the state file: %w", err))
	}
	m.applyTx = nil
}
