// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"fmt"
	"net/http"
	"sync/atomic"
)

// freeReservation is what a request may reserve even if the buffer is full, so that small requests keep working.
const freeReservation = 4 * smallBody

// reservation is a request's part of Limits.KeptBytes for copies other than its body. It ends with the request.
type reservation struct {
	budget *atomic.Int64
	size   atomic.Int64
}

// reserve adds n bytes, unless the budget would exceed total. most is what the request could get at an idle gate.
func (r *reservation) reserve(n int, total, most int64) error {
	size, used := r.size.Add(int64(n)), r.budget.Add(int64(n))
	if size <= freeReservation || used <= total {
		return nil
	}
	if r.add(-n); size > most {
		return &failure{status: http.StatusRequestEntityTooLarge, reason: fmt.Sprintf("the request needs %d bytes of memory besides its body, more than gate.limits.kept_bytes allows", size)}
	}
	return bufferFull()
}

// add counts memory that a running request cannot do without. New requests then get less.
func (r *reservation) add(n int) {
	r.size.Add(int64(n))
	r.budget.Add(int64(n))
}

// release returns everything that is reserved.
func (r *reservation) release() { r.budget.Add(-r.size.Swap(0)) }
