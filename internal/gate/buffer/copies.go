// SPDX-License-Identifier: Apache-2.0

package buffer

import (
	"fmt"
	"net/http"
	"sync"
	"sync/atomic"

	"github.com/hastate/hastate/internal/gate/protocol"
)

// FreeReservation is what a request may reserve even if the buffer is full, so that small requests
// keep working.
const FreeReservation = 4 * SmallBody

// Reservation is a request's part of Limits.KeptBytes for copies other than its body. It ends with
// the request.
type Reservation struct {
	InUse *atomic.Int64
	size  atomic.Int64
}

// Reserve adds n bytes, unless the budget would exceed total. most is what the request could get at
// an idle gate.
func (r *Reservation) Reserve(n int, total, most int64) error {
	size := r.size.Add(int64(n))
	used := r.InUse.Add(int64(n))
	if size <= FreeReservation || used <= total {
		return nil
	}
	r.Add(-n)
	if size > most {
		return &protocol.Failure{
			Status: http.StatusRequestEntityTooLarge,
			Reason: fmt.Sprintf(
				"the request needs %d bytes of memory besides its body, more than gate.limits.kept_bytes allows",
				size,
			),
		}
	}
	return Full()
}

// Add counts memory that a running request cannot do without. New requests then get less.
func (r *Reservation) Add(n int) {
	r.size.Add(int64(n))
	r.InUse.Add(int64(n))
}

// Release returns everything that is reserved.
func (r *Reservation) Release() { r.InUse.Add(-r.size.Swap(0)) }

// Full returns the failure of a request for which the budget has no room.
func Full() *protocol.Failure {
	return protocol.Busy("the gate's request buffer is full (gate.limits.kept_bytes)")
}

// CopyPool has the buffers with which responses are copied.
type CopyPool struct{ pool sync.Pool }

// CopyBytes is the size of each buffer of a CopyPool.
const CopyBytes = 32 << 10

// Get implements httputil.BufferPool.
func (b *CopyPool) Get() []byte {
	if p, ok := b.pool.Get().(*[CopyBytes]byte); ok {
		return p[:]
	}
	return make([]byte, CopyBytes)
}

// Put implements httputil.BufferPool.
func (b *CopyPool) Put(p []byte) { b.pool.Put((*[CopyBytes]byte)(p)) }
