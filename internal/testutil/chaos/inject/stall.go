// SPDX-License-Identifier: Apache-2.0

package inject

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/hastate/hastate/internal/storage/logstore"
)

// logStall hangs the writes to the log; it is a logstore.Fault.
type logStall struct {
	delayMS atomic.Int64

	mu sync.Mutex // guards the rest
	// open is closed when the stall ends; nil: there is none.
	open chan struct{}
	// entries: only writes of entries hang.
	entries bool
}

func (l *logStall) set(all, entries bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.entries = !all
	stall := all || entries
	switch {
	case stall && l.open == nil:
		l.open = make(chan struct{})
	case !stall && l.open != nil:
		close(l.open)
		l.open = nil
	}
}

// Before implements logstore.Fault.
func (l *logStall) Before(op string) error {
	l.mu.Lock()
	open, passes := l.open, l.entries && op != logstore.OpStore
	l.mu.Unlock()
	if open != nil && !passes {
		<-open
	}
	time.Sleep(time.Duration(l.delayMS.Load()) * time.Millisecond) //nolint:forbidigo // the injected latency of a disk
	return nil
}

// wall is a wall clock that may be wrong.
type wall struct{ offset atomic.Int64 }

func (w *wall) set(offset time.Duration) { w.offset.Store(int64(offset)) }

func (w *wall) now() time.Time { return time.Now().Add(time.Duration(w.offset.Load())) }
