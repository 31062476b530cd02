// SPDX-License-Identifier: Apache-2.0

package testcluster

import (
	"sync"
	"syscall"
	"time"
)

// LogFault breaks the log store of one node.
type LogFault struct {
	// mu guards all below.
	mu    sync.Mutex
	stall chan struct{}
	fail  bool
	delay time.Duration
	// hanging counts the writes that hang now.
	hanging int
}

func newLogFault() *LogFault { return &LogFault{} }

// Stall lets every write to the log hang until Heal.
func (f *LogFault) Stall() {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.stall == nil {
		f.stall = make(chan struct{})
	}
}

// Fail lets every write to the log fail with EIO until Heal.
func (f *LogFault) Fail() {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.fail = true
}

// Slow delays every write to the log until Heal.
func (f *LogFault) Slow(delay time.Duration) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.delay = delay
}

// Heal ends Stall, Fail and Slow.
func (f *LogFault) Heal() {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.fail, f.delay = false, 0
	if f.stall != nil {
		close(f.stall)
		f.stall = nil
	}
}

// Hanging reports whether a write hangs now.
func (f *LogFault) Hanging() bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.hanging > 0
}

// Before implements logstore.Fault.
func (f *LogFault) Before(string) error {
	f.mu.Lock()
	stall, fail, delay := f.stall, f.fail, f.delay
	if stall != nil {
		f.hanging++
	}
	f.mu.Unlock()
	if stall != nil {
		<-stall
		f.mu.Lock()
		f.hanging--
		f.mu.Unlock()
	}
	if delay > 0 {
		<-time.After(delay)
	}
	if fail {
		return syscall.EIO
	}
	return nil
}
