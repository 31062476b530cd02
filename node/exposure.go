// SPDX-License-Identifier: Apache-2.0

package node

import (
	"context"
	"net"
	"slices"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/hastate/hastate/internal/base/input"
	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/base/sockets"
	"github.com/hastate/hastate/internal/status/problem"
)

const (
	// exposureAge is how long a reading of the socket tables is reused, because the kernel scans
	// all connections for it.
	exposureAge = 5 * time.Second
	// exposurePatience is how long status waits for a new reading. It must leave most of a health
	// query's time.
	exposurePatience = 50 * time.Millisecond
)

// exposure reads the socket tables when status asks for them.
type exposure struct {
	// requests takes a channel, which is closed after the next reading.
	requests chan chan struct{}
	last     atomic.Pointer[exposureReading]
}

type exposureReading struct {
	at    time.Time
	lines []string
}

// run serves requests until ctx ends.
func (e *exposure) run(ctx context.Context, find func() []string) error {
	for {
		select {
		case <-ctx.Done():
			return nil
		case done := <-e.requests:
			lines := find()
			e.last.Store(&exposureReading{time.Now(), lines})
			close(done)
		}
	}
}

// warnings returns a recent reading, or the previous one if that takes too long.
func (e *exposure) warnings() []string {
	if last := e.last.Load(); last == nil || time.Since(last.at) > exposureAge {
		done := make(chan struct{})
		select {
		case e.requests <- done:
			_ = retry.SleepOrWake(context.Background(), exposurePatience, done) // that context never ends
		default: // a reading is in progress
		}
	}
	if last := e.last.Load(); last != nil {
		return last.lines
	}
	return nil
}

// findExposed names the model servers that the gate reaches on loopback, but that listen on all
// interfaces.
func (c Config) findExposed() (lines []string) {
	for _, in := range c.Instances {
		for _, address := range slices.Compact([]string{in.Address, in.GRPCAddress}) {
			host, text, _ := net.SplitHostPort(address) // an empty host is not loopback
			port, err := strconv.Atoi(text)
			if err == nil && input.Loopback(host) && sockets.ListensOnAll(port) {
				lines = append(lines, problem.ExposureWarning(c.NodeID, port))
			}
		}
	}
	return lines
}
