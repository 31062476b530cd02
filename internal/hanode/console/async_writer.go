// SPDX-License-Identifier: Apache-2.0

package console

import (
	"fmt"
	"io"
	"sync"
	"time"
)

// AsyncWriter passes on what is written to it, in order, and never lets its caller wait. A node
// logs before it demotes its model server: if the log goes to a pipe that nobody empties,
// because the disk behind it hangs, the lease must end all the same. What does not fit
// into memory is dropped, and counted in a line of its own.
type AsyncWriter struct {
	to    io.Writer
	limit int
	done  chan struct{}

	mu sync.Mutex
	// work is signalled when one of the fields below changes, all guarded by mu.
	work    *sync.Cond
	waiting [][]byte
	bytes   int
	dropped int
	closed  bool
}

// NewAsyncWriter returns a Writer that keeps limit bytes at most. Its owner calls Close.
func NewAsyncWriter(to io.Writer, limit int) *AsyncWriter {
	w := &AsyncWriter{to: to, limit: limit, done: make(chan struct{})}
	w.work = sync.NewCond(&w.mu)
	go w.pass()
	return w
}

// Write implements io.Writer. It always succeeds.
func (w *AsyncWriter) Write(p []byte) (int, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.closed || w.bytes+len(p) > w.limit {
		w.dropped++
		return len(p), nil
	}
	w.waiting = append(w.waiting, append([]byte(nil), p...))
	w.bytes += len(p)
	w.work.Signal()
	return len(p), nil
}

// Close passes on what is left, for so long at most. If nobody reads by then the rest is
// lost, and a goroutine stays with the write that hangs: it is for the end of a process.
func (w *AsyncWriter) Close(patience time.Duration) {
	w.mu.Lock()
	w.closed = true
	w.work.Signal()
	w.mu.Unlock()
	select {
	case <-w.done:
	case <-time.After(patience):
	}
}

func (w *AsyncWriter) pass() {
	defer close(w.done)
	for {
		lines, dropped, end := w.take()
		for _, line := range lines {
			_, _ = w.to.Write(line) // there is nowhere to tell of an error
			w.mu.Lock()
			w.bytes -= len(line)
			w.mu.Unlock()
		}
		if dropped > 0 {
			_, _ = fmt.Fprintf(w.to, "%d lines were dropped here: the output was not read fast enough\n", dropped)
		}
		if end {
			return
		}
	}
}

// take waits for work. end: there is no more after this.
func (w *AsyncWriter) take() (lines [][]byte, dropped int, end bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for len(w.waiting) == 0 && w.dropped == 0 && !w.closed {
		w.work.Wait()
	}
	lines = w.waiting
	dropped = w.dropped
	w.waiting = nil
	w.dropped = 0
	return lines, dropped, w.closed
}
