// SPDX-License-Identifier: Apache-2.0

package pool

import (
	"context"
	"slices"
	"time"

	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/gate/balance"
	"github.com/hastate/hastate/internal/gate/routing"
)

// After an outage of all servers, the held requests must not all go to the first one that returns.
// They could not leave its queue for the others.

const (
	// ReturnSkew is how far apart a gate may learn of servers that have come back together: the default
	// interval of their health checks.
	ReturnSkew = 500 * time.Millisecond
	// recoveryTime is how long after the first server the others are expected.
	recoveryTime = 2 * time.Minute
)

// updateUsualSize records that the pool has had so many servers for the time elapsed. One that stays
// away for longer than a start may take is no longer expected: it was removed, or is a spare.
func (p *Pool) updateUsualSize(present int, elapsed time.Duration) {
	if present == 0 {
		return
	}
	p.smallerFor += elapsed
	if int64(present) >= p.usualSize.Load() || p.smallerFor > routing.MaxStartWait {
		p.usualSize.Store(int64(present))
		p.smallerFor = 0
	}
}

// isRecovering reports whether more servers are expected after an outage. What the present ones
// cannot run then waits at the gate.
func (p *Pool) isRecovering(now time.Time, present int) bool {
	return int64(present) < p.usualSize.Load() && now.Sub(time.Unix(0, p.outageEnded.Load())) < recoveryTime
}

// UsuallyHasSeveral reports whether several servers have lately worked at once.
func (p *Pool) UsuallyHasSeveral() bool { return p.usualSize.Load() > 1 }

// EndOutage is called by a held request when the pool has a server again. held counts the group's held
// requests. If nothing shows how many that server can run, it waits briefly for the others.
func (p *Pool) EndOutage(ctx context.Context, held int) {
	p.outageEnded.Store(time.Now().UnixNano())
	mayOverflow := func(s balance.Server) bool {
		sizeIsKnown := s.Window > 0 && (!s.Learned || s.Slots > 0)
		return !sizeIsKnown && held > s.PeakRunning
	}
	retry.PollFor(ctx, ReturnSkew, queuedInterval, func() bool {
		p.poll(queuedInterval, queuedInterval)
		servers := p.Servers()
		enough := len(servers) >= min(held, int(p.usualSize.Load()))
		return enough || !slices.ContainsFunc(servers, mayOverflow)
	})
}
