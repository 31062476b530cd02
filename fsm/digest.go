// SPDX-License-Identifier: Apache-2.0

package fsm

import (
	"context"
	"crypto/sha256"
	"crypto/subtle"
	"errors"
	"fmt"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/state"
)

// Digest summarizes the state as of a log entry. Healthy members have the same one at the same
// entry. Releases compare it with each other, so what it covers must not change.
type Digest struct {
	Index uint64
	Sum   [sha256.Size]byte
}

// Checkpoint is a view of the state that is taken when an agreed log entry is applied. Applying
// waits only for a copy of the index, in memory that is set aside before.
type Checkpoint struct {
	m *Machine
	// after is the log index behind which the first empty command is the agreed entry.
	after uint64
	// spare is the memory for the copy.
	spare entries

	// taken is closed when the fields below are set.
	taken   chan struct{}
	digest  Digest
	view    *view
	endView func() error
	err     error
}

// ExpectCheckpoint prepares a Checkpoint at the first empty command after a log index. It takes the
// place of one that is still expected. The caller must close it.
func (m *Machine) ExpectCheckpoint(after uint64) *Checkpoint {
	m.mu.RLock()
	chunks := len(m.index.entries)
	m.mu.RUnlock()

	c := &Checkpoint{m: m, after: after, taken: make(chan struct{})}
	for range chunks {
		chunk := new([chunkEntries]entry)
		for i := range chunk {
			chunk[i].next = 1 // takes the page faults now
		}
		c.spare = append(c.spare, chunk)
	}
	if replaced := m.checkpoint.Swap(c); replaced != nil {
		replaced.err = errors.New("another comparison has begun")
		close(replaced.taken)
	}
	return c
}

// takeCheckpoint is called by the applying goroutine after an empty command.
func (m *Machine) takeCheckpoint(at uint64) {
	c := m.checkpoint.Load()
	if c == nil || at <= c.after || !m.checkpoint.CompareAndSwap(c, nil) {
		return
	}
	defer close(c.taken)
	c.view, c.endView, c.err = m.snapshotView(func(v *view) {
		c.digest.Index = m.applied
		c.addHead(m.state)
		v.index = m.index.copyUnordered(c.spare)
	})
}

// copyUnordered is copy without the order. It uses spare as far as that goes.
func (x *index) copyUnordered(spare entries) *index {
	for len(spare) < len(x.entries) {
		spare = append(spare, new([chunkEntries]entry))
	}
	for i, chunk := range x.entries {
		*spare[i] = *chunk
	}
	return &index{names: names{chunks: slices.Clone(x.names.chunks)}, entries: spare, used: x.used}
}

// addHead covers what is kept beside the tables. It leaves out the writers' stored results, whose
// wording depends on the release.
func (c *Checkpoint) addHead(s *state.State) {
	head := fmt.Appendln(nil, s.ClusterID, s.Revision, s.Age, len(s.Clients))
	c.digest.Sum = sha256.Sum256(head)
}

// Digest waits for the agreed entry, and reads the whole state as of that. Call it once.
func (c *Checkpoint) Digest(ctx context.Context) (Digest, error) {
	select {
	case <-c.taken:
	case <-ctx.Done():
		return Digest{}, context.Cause(ctx)
	case <-c.m.ctx.Done():
		return Digest{}, hastate.ErrClosed
	}
	if c.err != nil {
		return Digest{}, c.err
	}

	goOn := func() bool { return ctx.Err() == nil && c.m.ctx.Err() == nil }
	err := faultless(func() error { return errors.Join(c.addSessions(goOn), c.addTables()) })
	unmapTx(c.view.tx)
	if err := errors.Join(err, c.Close()); err != nil {
		c.m.haltOn(err)
		return Digest{}, err
	}
	if !goOn() {
		return Digest{}, fmt.Errorf("digest the state: %w", context.Canceled)
	}
	return c.digest, nil
}

func (c *Checkpoint) addSessions(goOn func() bool) error {
	x := c.view.index
	for n := uint32(1); n <= x.used && goOn(); n++ {
		if x.at(n).revision == 0 {
			continue
		}
		session, err := c.view.session(n)
		if err == nil {
			err = c.add(state.TableSessions, x.key(n), session)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// session reads the session of an entry of the view's index.
func (v *view) session(n uint32) (proto.Message, error) {
	e := v.index.at(n)
	for _, l := range v.layers {
		if x, known := l.session(e); known {
			return x, nil
		}
	}
	return e.read(v.tx, v.index.key(n))
}

func (c *Checkpoint) addTables() (err error) {
	for t := state.TableSessions + 1; t < state.TableCount && err == nil; t++ {
		c.view.ascend(t, "", func(key string, load func() (proto.Message, error)) bool {
			var rec proto.Message
			rec, err = load()
			if err == nil {
				err = c.add(t, key, rec)
			}
			return err == nil
		})
	}
	return err
}

// add covers one record. The order of the records makes no difference, so the sessions need no
// sorting.
func (c *Checkpoint) add(t state.Table, key string, rec proto.Message) error {
	encoded, err := state.EncodeRecord(rec)
	if err != nil {
		return err
	}
	h := sha256.New()
	h.Write([]byte{byte(t)})
	hashBytes(h, []byte(key))
	h.Write(encoded)
	subtle.XORBytes(c.digest.Sum[:], c.digest.Sum[:], h.Sum(nil))
	return nil
}

// Close releases the view, or stops expecting it. It may be called again.
func (c *Checkpoint) Close() error {
	if c.m.checkpoint.CompareAndSwap(c, nil) {
		close(c.taken)
	}
	<-c.taken
	end := c.endView
	c.view = nil
	c.spare = nil
	c.endView = nil
	if end == nil {
		return nil
	}
	return end()
}
