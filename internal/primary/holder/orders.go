// SPDX-License-Identifier: Apache-2.0

package holder

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/hastate/hastate"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// promote calls Promote in the background.
func (l *loop) promote(act actPromote) {
	// The server gets the whole timeout. Reading its clock and verifying the result come on top.
	timeout := act.timeout + l.cfg.Profile.Lease
	if act.refresh {
		// A delayed refresh must not reach the instance after the lease has ended.
		left := act.lease.FenceAt(act.margin).Sub(l.cfg.Clock.Now())
		timeout = min(act.timeout, max(left, 0))
	}
	l.cancelPromote = l.background(timeout, func(ctx context.Context) event {
		return l.callPromote(ctx, act)
	})
}

// callPromote calls Promote if the lease is still valid. The call tells the server how long the
// lease lasts, counted from a reading of the server's own clock.
func (l *loop) callPromote(ctx context.Context, act actPromote) evPromoted {
	// The server's clock is read before ours. Its lease counts from that reading, so it ends before
	// ours does, however long the call is delayed, and even if this process has exited by then.
	reading, age, err := l.readClock(ctx, act)
	now := l.cfg.Clock.Now()

	// The server's lease is what is left of ours, plus the age of the reading. Any age beyond
	// maxReadingAge is not credited, so the server's timer ends that much earlier.
	end := act.lease.FenceAt(act.margin)
	left := end.Sub(now)
	creditedAge := min(age, maxReadingAge(act))
	serverLease := left + creditedAge

	timerEnd := end.Add(creditedAge - age)

	ev := evPromoted{epoch: act.lease.Epoch(), refresh: act.refresh, timerEnd: timerEnd}
	switch {
	case !act.lease.ValidAt(now) || left < time.Millisecond:
		ev.err = errLapsed
	case err != nil:
		ev.err = err // the server's clock could not be read
	case serverLease <= age:
		// Counted from so old a reading, the server's lease would be over already.
		ev.late = true
		ev.err = fmt.Errorf(
			"cannot read the instance's clock in time: the latest reading is %v old, and the lease has %v left",
			age.Round(time.Millisecond), left.Round(time.Millisecond),
		)
	case ctx.Err() != nil && act.refresh:
		ev.err = ctx.Err() // reading the clock has used up the call's time
	default:
		if reading != 0 {
			ev.timerBound = timerEnd
		}
		ev.model, ev.err = l.sendPromote(ctx, act, Promotion{
			Group:    l.cfg.Group,
			Epoch:    ev.epoch,
			Lease:    serverLease,
			Clock:    reading,
			Model:    act.model,
			Draining: act.draining,
		})
	}
	return ev
}

// sendPromote makes the call. If that runs out of time, the error says how to allow more.
func (l *loop) sendPromote(ctx context.Context, act actPromote, promotion Promotion) (*pb.ModelRef, error) {
	if act.refresh {
		return l.cfg.Instance.Promote(ctx, promotion)
	}
	promotion.Timeout = act.timeout
	began := time.Now()
	model, err := l.cfg.Instance.Promote(ctx, promotion)

	// A server that watches the deadline itself may give up just before it.
	timedOut := time.Since(began) >= act.timeout-act.timeout/100
	if err == nil || !timedOut || isFenced(err) {
		return model, err
	}
	cause := hastate.Reason(err)
	if unknown, ok := errors.AsType[*hastate.OutcomeUnknownError](err); ok {
		cause = unknown.Reason // without the advice to retry, which is for clients
	}
	return nil, fmt.Errorf("it took longer than %v: allow more with 'hactl group set %s --promote-timeout %v': %s",
		act.timeout, l.cfg.Group, 2*act.timeout, cause)
}

// readClock reads the server's clock. It waits for a fresh reading for at most half of the
// remaining lease, which leaves the other half for Promote.
func (l *loop) readClock(ctx context.Context, act actPromote) (reading uint64, age time.Duration, err error) {
	left := act.lease.FenceAt(act.margin).Sub(l.cfg.Clock.Now())
	ctx, cancel := context.WithTimeout(ctx, max(left, 0)/2)
	defer cancel()
	return l.cfg.Instance.Clock(ctx, maxReadingAge(act))
}

// prefetchClock reads the server's clock between a consent and its grant, so that the promotion
// need not wait for a reading.
func (l *loop) prefetchClock() {
	l.background(l.cfg.Profile.Renew, func(ctx context.Context) event {
		_, _, _ = l.cfg.Instance.Clock(ctx, l.cfg.Profile.Lease/4) // the promotion asks again if it is too old

		// background needs an event, and this one carries no news.
		return evTimer{}
	})
}

// maxReadingAge is the most of a clock reading's age that is added to the server's lease. That time
// passes on both clocks, which may run at different rates. So an older reading is requested again,
// or is credited with only this age. Each Promote response brings a reading that is fresh enough
// for the next refresh.
func maxReadingAge(act actPromote) time.Duration { return act.lease.TTL() / 2 }

// demote cancels any earlier Demote call, and makes a new one in the background.
func (l *loop) demote(act actDemote) {
	l.cancelDemote()
	drainTimedOut := l.cfg.Requests != nil && act.mode == pb.DemoteMode_DEMOTE_MODE_DRAIN && !act.idle
	if drainTimedOut {
		// The gate still has requests. The server may end an aborted response as if it were
		// complete, so the gate cuts it first, which the client can see.
		l.cfg.Requests.Cut()
	}
	l.cancelDemote = l.background(act.timeout, func(ctx context.Context) event {
		err := l.cfg.Instance.Demote(ctx, Demotion{
			Group:    l.cfg.Group,
			Epoch:    act.epoch,
			Mode:     act.mode,
			Deadline: act.deadline,
			Idle:     act.idle,
		})
		return evDemoted{epoch: act.epoch, call: act.call, err: err}
	})
}
