// SPDX-License-Identifier: Apache-2.0

package proxy_test

import (
	"net/http"
	"net/http/httptest"
	"runtime"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/hastate/hastate/internal/testutil/gatetest"
)

// The test's own goroutine stands for a lease renewal: it must get the CPU while a burst arrives,
// and while a new primary releases it.
func TestBurst_LeavesTurnsForOtherWork(t *testing.T) {
	const burst, mostPerTurn = 500, 100
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1))
	synctest.Test(t, func(t *testing.T) {
		w := gatetest.NewWorld(t)
		n := w.Add("n1", gatetest.Tell("n1", new(atomic.Int64)))

		var clients sync.WaitGroup
		defer clients.Wait()
		start := make(chan struct{})
		for range burst {
			clients.Go(func() {
				<-start
				response := httptest.NewRecorder()
				n.Gate.ServeHTTP(response, httptest.NewRequestWithContext(t.Context(), http.MethodGet, "/", nil))
				if response.Code != http.StatusOK {
					t.Errorf("status %d: %s", response.Code, response.Body)
				}
			})
		}
		synctest.Wait()

		close(start)
		if step := largestStep(n.Held, 0, burst); step > mostPerTurn {
			t.Errorf("%d new requests ran between two turns", step)
		}
		synctest.Wait()

		w.Serve(n, 1)
		if step := largestStep(n.Held, burst, 0); step > mostPerTurn {
			t.Errorf("%d held requests ran between two turns", step)
		}
	})
}

// largestStep yields the CPU until count has gone from first to last. It returns the largest change
// during one yield.
func largestStep(count func() int64, first, last int64) int64 {
	var largest int64
	for before := first; before != last; {
		runtime.Gosched()
		now := count()
		largest = max(largest, now-before, before-now)
		before = now
	}
	return largest
}
