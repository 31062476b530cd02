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

// smallBody is the size up to which a body is read completely before it is sent. The gate keeps
// that much of a body even if its buffer is full.
const smallBody = 16 << 10

var errNotKept = errors.New("the request body is too large to buffer for a retry")

// body buffers a request body as it is read, so that another attempt can send it from the start.
// The capacity of its buffer counts against Limits.KeptBytes.
type body struct {
	src io.Reader
	// length is the declared length, or at most 0 if it is unknown.
	length int64
	// limit is how much may be kept of it. budget is what all requests keep, at most total.
	limit, total int64
	budget       *atomic.Int64
	// floor is the capacity that is granted even if the budget is used up.
	floor int64

	// settled is set when no other attempt will come, lost when kept is incomplete for good, and ended
	// at the end of src.
	settled, lost, ended atomic.Bool
	// failed is set if src returned an error, and tooLarge if that is about ClientLimits.BodyBytes.
	failed, tooLarge atomic.Bool
	// refusal is set if the error is the gate's own verdict on the content.
	refusal atomic.Pointer[failure]
	// size is this body's part of budget, and buffered is len(kept).
	size, buffered atomic.Int64
	newest         atomic.Pointer[attempt]

	// mu guards the fields below. It is held while src is read: an abandoned attempt may still be
	// reading, and what it gets is for the next one.
	mu   sync.Mutex
	kept []byte
	// lent is set if others may still read kept after the request, so the buffer cannot be reused.
	lent bool
	// once is set if kept is to be freed as soon as one attempt has sent it.
	once bool
	// read is how much src has returned, and err how it ended.
	read int64
	err  error
}

// wholeBody returns a body that is already in memory. It counts against the budget even if that is used up.
func wholeBody(data []byte, budget *atomic.Int64) *body {
	n := int64(len(data))
	b := &body{length: n, limit: n, budget: budget, kept: data, lent: true, read: n, err: io.EOF}
	b.ended.Store(true)
	b.buffered.Store(n)
	b.size.Store(int64(cap(data)))
	budget.Add(int64(cap(data)))
	return b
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

// settle returns the body's part of the budget. It does not wait for a read.
func (b *body) settle() {
	if b == nil {
		return
	}
	b.settled.Store(true)
	b.budget.Add(-b.size.Swap(0))
	if a := b.newest.Load(); a != nil && b.mu.TryLock() {
		defer b.mu.Unlock()
		a.forget()
	} // else the read in progress does it
}

// forget frees the buffer once the last attempt has sent it.
func (a *attempt) forget() {
	if (a.settled.Load() || a.once) && a.at >= int64(len(a.kept)) {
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
	if a.at += int64(n); n > 0 && a.again() {
		if a.makeRoom(n) {
			a.kept = append(a.kept, p[:n]...)
		} else {
			a.drop()
		}
	}
	a.note(n, err)
	return n, err
}

// Close ends the attempt, not the body.
func (a *attempt) Close() error {
	a.closed.Store(true)
	return nil
}

// note records the result of a read from src.
func (b *body) note(n int, err error) {
	b.read, b.err = b.read+int64(n), err
	b.buffered.Store(int64(len(b.kept)))
	if errors.Is(err, io.EOF) {
		b.ended.Store(true)
	} else if err != nil {
		_, tooLarge := errors.AsType[*http.MaxBytesError](err)
		refusal, _ := errors.AsType[*failure](err)
		b.tooLarge.Store(tooLarge)
		b.refusal.Store(refusal)
		b.failed.Store(true)
	}
}

// whole returns the body if all of it has arrived and was kept. length is the declared one, or -1.
func (b *body) whole(length int64) ([]byte, bool) {
	// It does not wait for src, which has nothing more to return.
	if b == nil || b.lost.Load() || !b.ended.Load() && b.buffered.Load() != length {
		return nil, false
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	b.lent = true
	return b.kept, !b.lost.Load()
}

// broken reports whether the body is truncated or malformed.
func (b *body) broken() bool { return b != nil && b.failed.Load() }

// exceeded reports whether the client has sent more than its limit.
func (b *body) exceeded() bool { return b != nil && b.tooLarge.Load() }

// fits reports whether there is room for a whole body of that length.
func (b *body) fits(length int64) bool {
	return length <= b.limit && (length <= b.floor || b.budget.Load()-b.size.Load()+length <= b.total)
}

// ahead reads a body that fits to its end: only then does net/http notice that its client leaves.
func (b *body) ahead(length int64) {
	if b == nil || length <= 0 || b.ended.Load() || !b.fits(length) {
		return
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	for b.fill() {
	}
}

// gather reads a body to its end if it can be kept, and returns it. ok is false if a part is missing.
func (b *body) gather(length int64) (_ []byte, ok bool) {
	b.ahead(length)
	b.mu.Lock()
	defer b.mu.Unlock()
	b.lent = true
	return b.kept, errors.Is(b.err, io.EOF) && b.again()
}

// readAll reads and keeps as much of the body as there is room for.
func (b *body) readAll() {
	for b != nil && b.readMore() {
	}
}

// readMore reads and keeps the next part of the body. It returns false at the end, or if no room is left.
func (b *body) readMore() bool {
	if !b.mu.TryLock() {
		return false // an abandoned attempt is still reading
	}
	defer b.mu.Unlock()
	return b.fill()
}

// fill is readMore with mu held.
func (b *body) fill() bool {
	complete := b.length > 0 && b.read == b.length // HTTP/2 reports the end in a read of its own
	if b.err != nil || !b.again() || !complete && !b.makeRoom(1) {
		return false
	}
	if complete {
		_, err := b.src.Read(make([]byte, 1))
		b.note(0, err)
		return false
	}
	n, err := b.src.Read(b.kept[len(b.kept):cap(b.kept)])
	b.kept = b.kept[:len(b.kept)+n]
	b.note(n, err) // an attempt meets the same error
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

// makeRoom grows the buffer for more bytes, if the limits allow it.
func (b *body) makeRoom(more int) bool {
	have, need := int64(cap(b.kept)), int64(len(b.kept)+more)
	if need <= have || b.settled.Load() {
		return need <= have
	}
	// A declared length is trusted in steps, so that headers alone cannot use up the budget.
	want := max(need, 4*have, 4<<10)
	if b.length >= need {
		want = min(b.length, max(need, 8*have, 128<<10))
	}
	if !b.lent && want > smallBody && want <= 1<<maxPooled {
		want = 1 << bits.Len64(uint64(want-1))
	}
	want = min(want, b.limit)
	for {
		used := b.budget.Load()
		size := min(want, max(have+b.total-used, b.floor))
		if size < need || size < min(want, have+have/4) { // small steps would copy the body again and again
			return false
		} else if b.budget.CompareAndSwap(used, used+size-have) {
			want = size
			break
		}
	}
	if b.size.Add(want - have); b.settled.Load() {
		b.budget.Add(-b.size.Swap(0))
	}
	next := append(b.newBuffer(int(want)), b.kept...)
	b.recycle()
	b.kept = next
	return true
}

// drop frees the buffer for good.
func (b *body) drop() {
	b.lost.Store(true)
	b.recycle()
	b.kept = nil
	b.budget.Add(-b.size.Swap(0))
}

// maxPooled is the size of the largest buffer that is reused, as a power of two: 4 MiB.
const maxPooled = 22

// bodyBuffers are indexed by the power of two of their size. Allocating and clearing a buffer takes
// longer than sending it.
var bodyBuffers [maxPooled + 1]sync.Pool // of *[]byte

// poolFor returns the pool for buffers of a size, or nil.
func (b *body) poolFor(size int) *sync.Pool {
	if b.lent || size <= smallBody || size > 1<<maxPooled || size&(size-1) != 0 {
		return nil
	}
	return &bodyBuffers[bits.Len(uint(size))-1]
}

func (b *body) newBuffer(size int) []byte {
	if pool := b.poolFor(size); pool != nil {
		if buffer, ok := pool.Get().(*[]byte); ok {
			return *buffer
		}
	}
	return make([]byte, 0, size)
}

func (b *body) recycle() {
	if pool := b.poolFor(cap(b.kept)); pool != nil {
		pool.Put(new(b.kept[:0]))
	}
}
