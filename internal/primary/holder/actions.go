// SPDX-License-Identifier: Apache-2.0

package holder

import (
	"context"
	"fmt"
	"time"

	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/internal/peerpb"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// perform carries out one action. A slow one runs in the background, and reports with an event.
func (l *loop) perform(act action) {
	switch act := act.(type) {
	case actRole:
		// Nothing is left to do: publishStep publishes roles before any action is performed.
	case actAnswer:
		l.answer(act)
	case actLog:
		if act.warn {
			l.log.Warn(act.text)
		} else {
			l.log.Info(act.text)
		}
	case actRenew:
		l.renew(act)
	case actFailsafe:
		l.askVoters(act)
	case actPromote:
		l.promote(act)
	case actCancelPromote:
		l.cancelPromote()
	case actAwaitIdle:
		l.stopWaiting = l.background(act.limit, func(ctx context.Context) event {
			err := l.cfg.Requests.Drained(ctx)
			return evIdle{call: act.call, idle: err == nil}
		})
	case actStopWaiting:
		l.stopWaiting()
	case actDemote:
		l.demote(act)
	case actKill:
		l.background(act.timeout, func(ctx context.Context) event {
			err := l.cfg.Kill(ctx, act.reason)
			return evKilled{epoch: act.epoch, call: act.call, err: err}
		})
	case actServe:
		l.serve(act)
	case actRelease:
		l.background(act.timeout, func(ctx context.Context) event {
			result, err := l.cfg.Proposer.Propose(ctx, &pb.Command{Op: &pb.Command_Release{Release: act.cmd}})
			return evReleased{epoch: act.cmd.GetEpoch(), outcome: outcomeOf(result, err)}
		})
	default:
		panic(fmt.Sprintf("holder: unhandled action %T", act))
	}
}

// answer passes the machine's response to the request that waits for it. After a consent, it also
// prepares for the promotion that is likely to follow.
func (l *loop) answer(act actAnswer) {
	if waiter, ok := l.answers[act.id]; ok {
		delete(l.answers, act.id)
		waiter <- act.response
	}
	if resp, ok := act.response.(*peerpb.NominateResponse); ok && resp.GetConsent() {
		l.prefetchClock()
	}
}

// background runs fn in a goroutine with a timeout, and sends the event that it returns to the
// loop. The returned function cancels fn's context.
func (l *loop) background(timeout time.Duration, fn func(context.Context) event) context.CancelFunc {
	ctx, cancel := context.WithTimeout(l.ctx, timeout)
	l.wg.Go(func() {
		defer cancel()
		l.send(l.ctx, fn(ctx))
	})
	return cancel
}

// outcomeOf classifies the result of a proposal. An error, or a result code that is not a definite
// refusal, proves nothing about the lease.
func outcomeOf(result *pb.Result, err error) outcome {
	if err != nil {
		return unknown
	}
	switch result.GetCode() {
	case pb.ResultCode_RESULT_CODE_OK:
		return accepted
	case pb.ResultCode_RESULT_CODE_FENCED, pb.ResultCode_RESULT_CODE_NOT_FOUND, pb.ResultCode_RESULT_CODE_CONFLICT:
		return refused
	}
	return unknown
}

// renew proposes a renewal.
func (l *loop) renew(act actRenew) {
	item := &pb.RenewBatch_Item{
		Group:         l.cfg.Group,
		Epoch:         act.epoch,
		AfterFailsafe: act.afterFailsafe,
		PausedMs:      clock.Millis(act.paused),
		ResumedAgoMs:  clock.Millis(act.resumedAgo),
	}
	batch := &pb.RenewBatch{Holder: l.cfg.NodeID, Items: []*pb.RenewBatch_Item{item}}
	l.background(act.timeout, func(ctx context.Context) event {
		result, err := l.cfg.Proposer.Propose(ctx, &pb.Command{Op: &pb.Command_Renew{Renew: batch}})
		ev := evRenewed{
			epoch:         act.epoch,
			leaseStart:    act.leaseStart,
			outcome:       outcomeOf(result, err),
			newest:        result.GetEpoch(),
			afterFailsafe: act.afterFailsafe,
		}
		// A batch can succeed although the log has refused one of its items.
		for _, refusal := range result.GetRefused() {
			if err == nil && refusal.GetGroup() == l.cfg.Group {
				ev.outcome = refused
				ev.newest = refusal.GetNewestEpoch()
			}
		}
		return ev
	})
}

// serve proposes the Serving record, unless the lease has expired since the step.
func (l *loop) serve(act actServe) {
	l.background(act.timeout, func(ctx context.Context) event {
		ev := evServed{epoch: act.cmd.GetEpoch()}
		if !act.lease.ValidAt(l.cfg.Clock.Now()) {
			return ev // with the outcome unknown
		}
		result, err := l.cfg.Proposer.Propose(ctx, &pb.Command{Op: &pb.Command_Serving{Serving: act.cmd}})
		ev.outcome = outcomeOf(result, err)
		ev.newest = result.GetEpoch()
		return ev
	})
}
