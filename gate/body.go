// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"errors"
	"io"
	"math/bits"
	"net/http"
	"sync"
	"sync/atomic"
)

// smallBody is the size up to which a body is read completely before it is sent.
const smallBody = 16 << 10

var errNotKept = errors.New("the request body is too large to buffer for a retry")

// body is the body of a request, kept as it is read, so that another attempt can send it from its
// beginning. Nothing waits for it: the first attempt streams.
type body struct {
	src io.Reader
	// limit is how much may be kept of it, budget what all requests keep together, at most total.
	limit, total int64
	budget       *atomic.Int64

	// settled: no other attempt will come. size is what is counted in budget. lost: kept lacks something. ended: src has
	// given all.
	settled, lost, ended atomic.Bool
	// promised: it is kept whatever others keep. failed: its sender has broken it off.
	promised, failed atomic.Bool
	// tooLarge: it failed because it exceeds ClientLimits.BodyBytes.
	tooLarge atomic.Bool
	size     atomic.Int64
	newest   atomic.Pointer[attempt]

	// mu guards all below. It is held while src is read: an attempt that was given up may still do that, and what it
	// gets is for the next.
	mu   sync.Mutex
	kept []byte
	// lent: others may read kept longer than this body lives.
	lent bool
	// read is how much src has given, err how it ended.
	read int64
	err  error
}

// attempt reads a body from its beginning.
type attempt struct {
	*body
	// at is guarded by mu.
	at     int64
	closed atomic.Bool
}

// again reports whether a new attempt would find the whole body.
func (b *body) again() bool { return b == nil || !b.lost.Load() }

func (b *body) attempt() (io.ReadCloser, error) {
	if !b.again() {
		return nil, errNotKept
	}
	a := &attempt{body: b}
	b.newest.Store(a)
	return a, nil
}

// settle gives back what was kept. It does not wait for a read.
func (b *body) settle() {
	if b == nil {
		return
	}
	b.settled.Store(true)
	b.budget.Add(-b.size.Swap(0))
	if a := b.newest.Load(); a != nil && b.mu.TryLock() {
		defer b.mu.Unlock()
		a.forget()
	} // else the read that is under way does it
}

// forget frees what is kept once the only attempt that is left has sent it.
func (a *attempt) forget() {
	if a.settled.Load() && a.at >= int64(len(a.kept)) {
		a.lost.Store(true)
		a.drop()
	}
}

// Read implements io.Reader.
func (a *attempt) Read(p []byte) (int, error) {
	if a.closed.Load() {
		return 0, http.ErrBodyReadAfterClose
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	defer a.forget()
	switch {
	case a.at < int64(len(a.kept)):
		n := copy(p, a.kept[a.at:])
		a.at += int64(n)
		return n, nil
	case a.at != a.read:
		return 0, errNotKept
	case a.err != nil:
		return 0, a.err
	}
	n, err := a.src.Read(p)
	a.at, a.read, a.err = a.at+int64(n), a.read+int64(n), err
	a.keep(p[:n])
	if errors.Is(err, io.EOF) {
		a.ended.Store(true)
	} else if err != nil {
		_, tooLarge := errors.AsType[*http.MaxBytesError](err)
		a.tooLarge.Store(tooLarge)
		a.failed.Store(true)
	}
	return n, err
}

// whole is the body if all of it has come and was kept. length is what its sender has said, or -1.
func (b *body) whole(length int64) ([]byte, bool) {
	// It does not wait for src: that has nothing more to give.
	if b == nil || b.lost.Load() || !b.ended.Load() && b.size.Load() != length {
		return nil, false
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	b.lent = true
	return b.kept, !b.lost.Load()
}

// broken reports whether the client has not sent all of it, or not in the right form.
func (b *body) broken() bool { return b != nil && b.failed.Load() }

// exceeded reports whether the client has sent more than its limit.
func (b *body) exceeded() bool { return b != nil && b.tooLarge.Load() }

// ahead reads a body that fits to its end: only then does the server notice that its client leaves.
func (b *body) ahead(length int64) {
	if b != nil && length > 0 && length <= b.limit && b.budget.Load()+length <= b.total {
		if length <= smallBody { // it was not sent to anybody yet, and could not be if it was not kept
			b.promised.Store(true)
		}
		_, _ = io.Copy(io.Discard, &attempt{body: b}) // the next attempt meets the same error
	}
}

// gather reads a body to its end if it can be kept, and returns it; false: not all of it is here.
func (b *body) gather(length int64) ([]byte, bool) {
	b.ahead(length)
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.kept, errors.Is(b.err, io.EOF) && b.again()
}

// readAll reads and keeps as much of the body as there is room for.
func (b *body) readAll() {
	for b != nil && !b.ended.Load() && b.readMore() {
	}
}

// readMore reads and keeps the next part of the body. It reports false if no room is left for that.
func (b *body) readMore() bool {
	if !b.mu.TryLock() {
		return false // an abandoned attempt is still reading
	}
	a := &attempt{body: b, at: b.read}
	b.mu.Unlock()
	room := min(bufferBytes, b.limit-a.at, b.total-b.budget.Load())
	if room <= 0 {
		return false
	}
	_, err := a.Read(make([]byte, room)) // the next attempt meets the same error
	return err == nil
}

// leave interrupts an attempt that still reads, and lets no other start. net/http would interrupt
// it too, but would clear the read deadline in doing so.
func (b *body) leave(control *http.ResponseController) {
	_ = control.SetReadDeadline(past) // a connection that is gone needs none
	if b != nil {
		b.mu.Lock()
		defer b.mu.Unlock()
		b.err = http.ErrBodyReadAfterClose
	}
}

func (b *body) keep(p []byte) {
	if len(p) == 0 || b.lost.Load() {
		return
	}
	n := int64(len(p))
	b.size.Add(n)
	if b.budget.Add(n) > b.total && !b.promised.Load() || b.read > b.limit || b.settled.Load() {
		b.lost.Store(true)
		b.drop()
		b.budget.Add(-b.size.Swap(0))
		return
	}
	b.kept = append(roomFor(b.kept, len(p)), p...)
}

// drop frees what is kept. What gather has returned is too small to be used again.
func (b *body) drop() {
	if !b.lent {
		spare(b.kept)
	}
	b.kept = nil
}

// The smallest and the largest buffers that are used again, as powers of two: 32 KiB, more than smallBody, and 4 MiB.
const minRoom, maxRoom = 15, 22

// rooms are buffers for bodies, by the power of two of their size. To make new ones for each large body, and to clear them, took
// longer than to send it.
var rooms [maxRoom + 1]sync.Pool // of *[]byte

// roomFor returns kept with room for so many more bytes. It may be in another buffer then.
func roomFor(kept []byte, more int) []byte {
	size := bits.Len(uint(len(kept) + more - 1)) //nolint:gosec // more is positive
	if len(kept)+more <= cap(kept) || size < minRoom || size > maxRoom {
		return kept
	}
	next, ok := rooms[size].Get().(*[]byte)
	if !ok {
		b := make([]byte, 0, 1<<size)
		next = &b
	}
	all := append((*next)[:0], kept...)
	spare(kept)
	return all
}

// spare lets a buffer be used again.
func spare(b []byte) {
	if size := bits.Len(uint(cap(b))) - 1; size >= minRoom && size <= maxRoom && cap(b) == 1<<size {
		rooms[size].Put(&b)
	}
}

// Close ends the attempt, not the body.
func (a *attempt) Close() error {
	a.closed.Store(true)
	return nil
}
