// SPDX-License-Identifier: Apache-2.0

// Package buffer keeps request bodies and their copies in memory, within one budget for each gate.
// A body that does not fit there can move to a Spool on disk.
package buffer

import (
	"errors"
	"io"
	"net/http"
	"sync"
	"sync/atomic"

	"github.com/hastate/hastate/internal/base/sockets"
	"github.com/hastate/hastate/internal/gate/protocol"
)

// SmallBody is the size up to which a body is read completely before it is sent. The gate keeps
// that much of a body even if its buffer is full.
const SmallBody = 16 << 10

// Growth is the factor by which the buffer of a body with a declared length grows.
const Growth = 8

// ErrNotKept ends a request that would need a second attempt.
var ErrNotKept = errors.New("the request body is too large to buffer for a retry")

// Body buffers a request body as it is read, so that another attempt can send it from the start.
// Once an attempt has started, only the atomic fields and the methods may be used.
type Body struct {
	Source io.Reader
	// Length is the declared length, or at most 0 if it is unknown.
	Length int64
	// MaxBody is how much may be kept.
	MaxBody int64
	// InUse is what all requests keep. This body may raise it to MaxInUse, and gets Floor in any
	// case.
	InUse    *atomic.Int64
	MaxInUse int64
	Floor    int64
	// Frugal lowers MaxInUse to 1/32, for a body that has little to gain from memory.
	Frugal bool
	// Ended is set at the end of Source.
	Ended atomic.Bool
	// released is set when no other attempt will come.
	released atomic.Bool
	// lost is set when Kept is permanently incomplete.
	lost atomic.Bool
	// failed is set if Source returned an error.
	failed atomic.Bool
	// tooLarge is set if that error is about the client's limit.
	tooLarge atomic.Bool
	// Refusal is set if the gate itself has refused the content.
	Refusal atomic.Pointer[protocol.Failure]
	// Size is this body's part of InUse.
	Size atomic.Int64
	// buffered is how much is kept, in the file and in memory.
	buffered atomic.Int64
	newest   atomic.Pointer[reader]
	// file is nil unless the body is spooled.
	file atomic.Pointer[spoolFile]
	// edits are applied by each attempt's reader.
	edits []Edit

	// mu guards the fields below. It is held while Source is read: an abandoned attempt may still
	// be reading, and what it gets is for the next one.
	mu sync.Mutex
	// Kept is the part of the body in memory. It follows the first inFile bytes, which are in file.
	Kept   []byte
	inFile int64
	// spoolErr is why the spool has refused the body, or more of it.
	spoolErr error
	// Lent is set if others may still read Kept after the request, so the buffer cannot be reused.
	Lent bool
	// Once is set if Kept is to be freed as soon as one attempt has sent it.
	Once bool
	// BytesRead is how much Source has returned, and err how it ended.
	BytesRead int64
	err       error
}

// Whole returns a body that is already in memory. It counts against the budget even if that is used
// up.
func Whole(data []byte, budget *atomic.Int64) *Body {
	n := int64(len(data))
	b := &Body{Length: n, MaxBody: n, InUse: budget, Kept: data, Lent: true, BytesRead: n, err: io.EOF}
	b.Ended.Store(true)
	b.buffered.Store(n)
	b.Size.Store(int64(cap(data)))
	budget.Add(int64(cap(data)))
	return b
}

// reader reads a body from its beginning.
type reader struct {
	*Body
	// at is guarded by mu.
	at     int64
	closed atomic.Bool
}

// Replayable reports whether a new attempt would find the whole body.
func (b *Body) Replayable() bool { return b == nil || !b.lost.Load() }

// NewReader returns the body for one attempt.
func (b *Body) NewReader() (io.ReadCloser, error) {
	if !b.Replayable() {
		return nil, ErrNotKept
	}
	a := &reader{Body: b}
	b.newest.Store(a)
	return b.edited(a), nil
}

// Release returns the body's part of the budget. It does not wait for a read.
func (b *Body) Release() {
	if b == nil {
		return
	}
	b.released.Store(true)
	b.InUse.Add(-b.Size.Swap(0))
	if a := b.newest.Load(); a != nil && b.mu.TryLock() {
		defer b.mu.Unlock()
		a.forget()
	} // else the read in progress does it
}

// forget frees the buffer once the last attempt has sent it.
func (a *reader) forget() {
	if (a.released.Load() || a.Once) && a.at >= a.stored() {
		a.drop()
	}
}

// stored returns how much of the body is kept. The caller holds mu.
func (b *Body) stored() int64 { return b.inFile + int64(len(b.Kept)) }

// Read implements io.Reader.
func (a *reader) Read(p []byte) (int, error) {
	if a.closed.Load() {
		return 0, http.ErrBodyReadAfterClose
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	defer a.forget()
	switch {
	case a.at < a.inFile:
		return a.readFile(p)
	case a.at < a.stored():
		n := copy(p, a.Kept[a.at-a.inFile:])
		a.at += int64(n)
		return n, nil
	case a.at != a.BytesRead:
		return 0, ErrNotKept
	case a.err != nil:
		return 0, a.err
	}
	if a.Spooled() {
		p = p[:min(len(p), writeBuffer)]
	}
	n, err := a.Source.Read(p)
	a.at += int64(n)
	if n > 0 && a.Replayable() {
		if a.makeRoom(n) {
			a.Kept = append(a.Kept, p[:n]...)
		} else {
			a.drop()
		}
	}
	a.note(n, err)
	return n, err
}

// Close ends the attempt, not the body.
func (a *reader) Close() error {
	a.closed.Store(true)
	return nil
}

// note records the result of a read from Source.
func (b *Body) note(n int, err error) {
	b.BytesRead += int64(n)
	b.err = err
	b.buffered.Store(b.stored())
	if errors.Is(err, io.EOF) {
		b.Ended.Store(true)
	} else if err != nil {
		_, tooLarge := errors.AsType[*http.MaxBytesError](err)
		refusal, _ := errors.AsType[*protocol.Failure](err)
		b.tooLarge.Store(tooLarge)
		b.Refusal.Store(refusal)
		b.failed.Store(true)
	}
}

// Complete reports whether all of the body has arrived and was kept, in memory or in its file.
func (b *Body) Complete() bool {
	return b != nil && !b.lost.Load() && (b.Ended.Load() || b.buffered.Load() == b.Length)
}

// inMemory reports whether Kept has the start of the body as the attempts send it.
func (b *Body) inMemory() bool { return !b.Spooled() && !b.Edited() }

// Whole returns the body if all of it has arrived and is in memory. length is the declared one, or
// -1.
func (b *Body) Whole(length int64) ([]byte, bool) {
	// It does not wait for Source, which has nothing more to return.
	if !b.isWhole(length) {
		return nil, false
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	b.Lent = true
	return b.Kept, !b.lost.Load()
}

// View is Whole for a caller that is done with the bytes before the first attempt starts, so that
// their buffer can be reused.
func (b *Body) View(length int64) ([]byte, bool) {
	if !b.isWhole(length) {
		return nil, false
	}
	return b.Kept, true
}

func (b *Body) isWhole(length int64) bool {
	return b != nil && b.inMemory() && !b.lost.Load() && (b.Ended.Load() || b.buffered.Load() == length)
}

// Broken reports whether the body is truncated or malformed.
func (b *Body) Broken() bool { return b != nil && b.failed.Load() }

// Exceeded reports whether the client has sent more than its limit.
func (b *Body) Exceeded() bool { return b != nil && b.tooLarge.Load() }

// Fits reports whether there is room for a whole body of that length.
func (b *Body) Fits(length int64) bool {
	return length <= b.MaxBody && (length <= b.Floor || b.InUse.Load()-b.Size.Load()+length <= b.MaxInUse)
}

// ReadAhead reads a body that fits to its end: only then does net/http notice that its client
// leaves.
func (b *Body) ReadAhead(length int64) {
	if b == nil || length <= 0 || b.Ended.Load() || !b.Fits(length) {
		return
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	for b.fill() {
	}
}

// Gather reads a body to its end if it can be kept, and returns it. ok is false if a part is
// missing.
func (b *Body) Gather(length int64) (_ []byte, ok bool) {
	b.ReadAhead(length)
	b.mu.Lock()
	defer b.mu.Unlock()
	b.Lent = true
	return b.Kept, errors.Is(b.err, io.EOF) && b.Replayable() && b.inMemory()
}

// ReadAll reads and keeps as much of the body as there is room for.
func (b *Body) ReadAll() {
	for b != nil && b.ReadMore() {
	}
}

// ReadMore reads and keeps the next part of the body. It returns false at the end, or if no room is
// left.
func (b *Body) ReadMore() bool {
	if !b.mu.TryLock() {
		return false // an abandoned attempt is still reading
	}
	defer b.mu.Unlock()
	return b.fill()
}

// fill is ReadMore with mu held.
func (b *Body) fill() bool {
	complete := b.Length > 0 && b.BytesRead == b.Length // HTTP/2 reports the end in a read of its own
	if b.err != nil || !b.Replayable() || !complete && !b.makeRoom(1) {
		return false
	}
	if complete {
		_, err := b.Source.Read(make([]byte, 1))
		b.note(0, err)
		return false
	}
	n, err := b.Source.Read(b.Kept[len(b.Kept):cap(b.Kept)])
	b.Kept = b.Kept[:len(b.Kept)+n]
	b.note(n, err) // an attempt meets the same error
	return err == nil
}

// Interrupt ends an attempt's read of the client's body, and refuses further reads. net/http would
// also end that read, but would clear the read deadline.
func (b *Body) Interrupt(control *http.ResponseController) {
	_ = control.SetReadDeadline(sockets.Past) // a connection that is gone needs none
	if b != nil {
		b.mu.Lock()
		defer b.mu.Unlock()
		b.err = http.ErrBodyReadAfterClose
	}
}

// makeRoom grows the buffer for more bytes, if the limits allow it.
func (b *Body) makeRoom(more int) bool {
	have := int64(cap(b.Kept))
	need := int64(len(b.Kept) + more)
	if need <= have || b.released.Load() {
		return need <= have
	}
	if b.Spooled() {
		return b.flush()
	}
	maxInUse := b.MaxInUse
	if b.Frugal {
		maxInUse /= 32
	}

	// A declared length is trusted in steps, so that headers alone cannot use up the budget. The
	// steps end at that length, so the earlier buffers add up to a seventh of it.
	want := max(need, 4*have, 4<<10)
	if b.Length >= need {
		want = b.Length
		for want > 128<<10 && want/Growth >= need {
			want /= Growth
		}
	}
	want, _ = b.sizeClass(want)
	want = min(want, b.MaxBody)
	for {
		used := b.InUse.Load()
		size := min(want, max(have+maxInUse-used, b.Floor))
		if size < need || size < min(want, have+have/4) { // small steps would copy the body again and again
			return false
		}
		if b.InUse.CompareAndSwap(used, used+size-have) {
			want = size
			break
		}
	}
	b.Size.Add(want - have)
	if b.released.Load() {
		b.InUse.Add(-b.Size.Swap(0))
	}
	next := append(b.newBuffer(int(want)), b.Kept...)
	b.recycle()
	b.Kept = next
	return true
}

// drop frees the buffer permanently.
func (b *Body) drop() {
	b.lost.Store(true)
	b.recycle()
	b.Kept = nil
	b.file.Load().close()
	b.inFile = 0
	b.InUse.Add(-b.Size.Swap(0))
}
