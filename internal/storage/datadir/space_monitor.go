// SPDX-License-Identifier: Apache-2.0

package datadir

import (
	"context"
	"math"
	"sync/atomic"
	"time"

	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/internal/base/fsutil"
	"github.com/hastate/hastate/internal/base/retry"
)

// SpaceInterval is how often a disk is measured at least.
const SpaceInterval = 2 * time.Second

// SpaceMonitor measures the disk of a data directory, and fits the log and the ballast to it. Only
// Run waits for the file system.
type SpaceMonitor struct {
	dir *Dir
	// requests asks for a measurement. Each channel has room for it.
	requests    chan chan Space
	logTooLarge chan struct{}
	latest      atomic.Pointer[Space]
}

func newSpaceMonitor(dir *Dir) *SpaceMonitor {
	return &SpaceMonitor{dir: dir, requests: make(chan chan Space), logTooLarge: make(chan struct{}, 1)}
}

// Run measures regularly and on request, until ctx ends.
func (m *SpaceMonitor) Run(ctx context.Context) error {
	timer := time.NewTimer(0)
	defer timer.Stop()
	for {
		var reply chan Space
		select {
		case <-ctx.Done():
			return nil
		case reply = <-m.requests:
		case <-timer.C:
			timer.Reset(clock.InAligned(SpaceInterval))
		}
		space, err := m.measure()
		if err != nil {
			continue // Dir.Problem reports a missing directory
		}
		m.latest.Store(&space)
		if reply != nil {
			reply <- space
		}

		m.dir.Log.LimitSpares(space.logLimit() / 2)
		if m.dir.Log.Bytes() > space.logLimit() {
			retry.Wake(m.logTooLarge)
		}
		if err := m.dir.adjustBallast(space); err != nil {
			m.dir.log.Debug("cannot adjust the ballast", "error", err)
		}
	}
}

func (m *SpaceMonitor) measure() (Space, error) {
	disk, err := readDisk(m.dir.cfg.Path)
	if err != nil {
		return Space{}, err
	}
	usage, err := m.dir.State.Usage()
	if err != nil {
		return Space{}, err
	}
	space := Space{State: usage.File + usage.Unflushed, Margin: disk.margin()}
	_, space.Stuck = m.dir.NeededToCatchUp()
	// A quota does not show in the free space, and compaction needs writes to succeed.
	if !fsutil.IsFull(m.dir.Retry.Failure()) {
		space.Free = max(0, disk.free-usage.Unflushed)
		space.Log = m.dir.Log.Reclaimable(minLogBytes)
	}
	return space, nil
}

// Measure returns a new measurement. If the disk does not respond, it fails when ctx ends.
func (m *SpaceMonitor) Measure(ctx context.Context) (Space, error) {
	reply := make(chan Space, 1)
	select {
	case m.requests <- reply:
	case <-ctx.Done():
		return Space{}, ctx.Err()
	}
	select {
	case space := <-reply:
		return space, nil
	case <-ctx.Done():
		return Space{}, ctx.Err()
	}
}

// Latest returns the last measurement, if there is one.
func (m *SpaceMonitor) Latest() (space Space, found bool) {
	if latest := m.latest.Load(); latest != nil {
		return *latest, true
	}
	return Space{}, false
}

// LogLimit is how many bytes of log the disk has room for.
func (m *SpaceMonitor) LogLimit() int64 {
	if space, found := m.Latest(); found {
		return space.logLimit()
	}
	return math.MaxInt64
}

// LogTooLarge has a value after a measurement that found the log over LogLimit.
func (m *SpaceMonitor) LogTooLarge() <-chan struct{} { return m.logTooLarge }
