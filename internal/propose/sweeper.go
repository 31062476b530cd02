// SPDX-License-Identifier: Apache-2.0

package propose

import (
	"context"
	"time"

	"github.com/hastate/hastate/internal/retry"
	"github.com/hastate/hastate/internal/timeralign"
)

// sweepEvery is how exactly deadlines are kept that nothing else keeps. The first look is up to
// timeralign.Step later: mostly there is nothing left to look after by then.
const sweepEvery = 25 * time.Millisecond

// sweeper looks after deadlines while there are any: a node that has nothing to do does
// not wake up for them.
type sweeper struct {
	// wake has room for one token: there may be something to look after. Never closed.
	wake chan struct{}
}

func newSweeper() sweeper { return sweeper{wake: make(chan struct{}, 1)} }

// poke is to be called after something was added that has a deadline.
func (s sweeper) poke() { retry.Wake(s.wake) }

// run calls sweep over and over, from a poke on until it has said that nothing is left, and
// ends with ctx.
func (s sweeper) run(ctx context.Context, sweep func(now time.Time) (more bool)) {
	next := time.NewTimer(sweepEvery)
	defer next.Stop()
	for {
		next.Stop() // nothing is in its channel afterwards
		select {
		case <-ctx.Done():
			return
		case <-s.wake:
		}
		next.Reset(timeralign.After(sweepEvery, timeralign.Step))
		for more := true; more; {
			select {
			case <-ctx.Done():
				return
			case now := <-next.C:
				select {
				case <-s.wake: // what was added before is looked at now
				default:
				}
				more = sweep(now)
				next.Reset(sweepEvery)
			}
		}
	}
}
