// SPDX-License-Identifier: Apache-2.0

package holder

import (
	"context"
	"fmt"
	"time"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

func (l *loop) promote(a actPromote) {
	timeout := a.timeout
	end := a.lease.FenceAt(a.margin)
	if a.touch {
		// Late news of a lease that has ended since must not reach the instance.
		timeout = min(timeout, max(end.Sub(l.cfg.Clock.Now()), 0))
	}
	l.cancelPromote = l.call(timeout, func(ctx context.Context) event {
		ev := evPromoted{epoch: a.lease.Epoch(), touch: a.touch}
		// Before our own clock is read: so the server's lease, counted from this reading,
		// ends before ours does, however long the order is under way and whether or not
		// this process is there when it arrives.
		reading, age, err := l.readClock(ctx, a)
		now := l.cfg.Clock.Now()
		left := end.Sub(now)
		counted := min(age, oldestReading(a))
		lease := left + counted
		ev.until = end.Add(counted - age)
		switch {
		case !a.lease.ValidAt(now) || left < time.Millisecond:
			ev.err = errLapsed
			return ev
		case err != nil:
			ev.err = err
			return ev
		case lease <= age: // by that reading the lease is over
			ev.late = true
			ev.err = fmt.Errorf(
				"cannot read the instance's clock in time: the latest reading is %v old, and the lease has %v left",
				age.Round(time.Millisecond), left.Round(time.Millisecond),
			)
			return ev
		}
		ev.model, ev.err = l.cfg.Instance.Promote(ctx, Promotion{
			Group: l.cfg.Group,
			Epoch: ev.epoch,
			Lease: lease,
			Clock: reading,
			Model: a.model,
		})
		return ev
	})
}

// readClock reads the server's clock. To wait for a newer reading takes of the lease; half of what
// is left is for the order.
func (l *loop) readClock(ctx context.Context, a actPromote) (reading uint64, age time.Duration, err error) {
	left := a.lease.FenceAt(a.margin).Sub(l.cfg.Clock.Now())
	ctx, cancel := context.WithTimeout(ctx, max(left, 0)/2)
	defer cancel()
	return l.cfg.Instance.Clock(ctx, oldestReading(a))
}

// readAhead reads the server's clock while the grant that was consented to is on its way:
// the promotion then need not wait for it.
func (l *loop) readAhead() {
	l.call(l.cfg.Profile.Renew, func(ctx context.Context) event {
		_, _, _ = l.cfg.Instance.Clock(ctx, l.cfg.Profile.Lease/4) // the promotion asks again if it is too old
		return evTimer{}
	})
}

// oldestReading is how old a reading of the server's clock may be. The time since then is added to
// what is left of the lease, which the server counts from the reading: it passes on both clocks.
// They may go at different rates, so that an older one is asked for anew, or counts as if it had
// this age. The answer to each Promote brings one, which is new enough for the next renewal.
func oldestReading(a actPromote) time.Duration { return a.lease.TTL() / 2 }

func (l *loop) demote(a actDemote) {
	l.cancelDemote()
	if l.cfg.Requests != nil && a.mode == pb.DemoteMode_DEMOTE_MODE_DRAIN && !a.idle {
		l.cfg.Requests.Cut() // the server may end an answer as if it were whole: the client must see that it is not
	}
	l.cancelDemote = l.call(a.timeout, func(ctx context.Context) event {
		err := l.cfg.Instance.Demote(ctx, Demotion{
			Group:    l.cfg.Group,
			Epoch:    a.epoch,
			Mode:     a.mode,
			Deadline: a.deadline,
			Idle:     a.idle,
		})
		return evDemoted{epoch: a.epoch, call: a.call, err: err}
	})
}
