// SPDX-License-Identifier: Apache-2.0

package child

import (
	"sync"
	"time"

	"github.com/hastate/hastate/internal/engine/evidence"
)

const (
	// cpuInterval is the time between two readings of the processor time, each of which lists all
	// processes.
	cpuInterval = 3 * time.Second
	// busyShare is the part of one core from which a server computes. Health checks cost less.
	busyShare = 0.03
)

// cpuMeter tells whether a server computes while a request waits for it, and whether it goes on
// after the client has left. It is safe for concurrent use.
type cpuMeter struct {
	// spent returns the processor time of all of the server's processes so far.
	spent func() time.Duration

	// mu guards the fields below.
	mu sync.Mutex
	// readAt is when spent was last called, or zero while nothing is measured.
	readAt time.Time
	// total is what it returned.
	total time.Duration
	// share is the moving average of the part of a core that was used.
	share float64
	// served is the gate's count of output and jobs when the measurement began.
	served uint64
	// use is the result so far.
	use evidence.CPU
}

// measure adds the use of the processor to a gate's report.
func (m *cpuMeter) measure(now time.Time, work evidence.Work) evidence.Work {
	m.mu.Lock()
	defer m.mu.Unlock()

	// One measurement covers all requests that have waited since the last output or job.
	if served := work.Output + work.Jobs; served != m.served {
		m.served = served
		m.readAt = time.Time{}
		m.use = evidence.CPUUnknown
	}

	elapsed := now.Sub(m.readAt)
	requestWaits := max(work.LongestWait, work.Unanswered) >= time.Second
	switch {
	case !requestWaits && m.use != evidence.CPUBusy:
		m.readAt = time.Time{}
	case m.readAt.IsZero():
		m.readAt = now
		m.total = m.spent()
	case elapsed >= cpuInterval:
		total := m.spent()
		m.add(float64(total-m.total) / float64(elapsed))
		m.readAt = now
		m.total = total
	}
	work.CPU = m.use
	return work
}

// add adds the part of a core that was used in one interval. The average keeps a server that was
// short of CPU for a moment from looking idle.
func (m *cpuMeter) add(share float64) {
	if m.use == evidence.CPUUnknown {
		m.share = share
	}
	m.share = (m.share + share) / 2

	m.use = evidence.CPUIdle
	if m.share >= busyShare {
		m.use = evidence.CPUBusy
	}
}

// withCPU returns a function that adds the use of the processor to the reports of work, which may
// be nil. The processes of a container are not the node's children, so their use is unknown.
func (c *Child) withCPU(work func() evidence.Work) func() evidence.Work {
	if work == nil || c.InContainer() {
		return work
	}
	meter := &cpuMeter{spent: func() time.Duration { return c.usage().cpu }}
	return func() evidence.Work { return meter.measure(time.Now(), work()) }
}
