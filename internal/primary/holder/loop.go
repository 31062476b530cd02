// SPDX-License-Identifier: Apache-2.0

package holder

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/election"
	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/internal/base/input"
	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/base/timeralign"
	pb "github.com/hastate/hastate/proto/hastate/v1"
	"github.com/hastate/hastate/rollout"
)

const (
	// maxSleep bounds one sleep of the loop: Go's timers stand still while the
	// machine is suspended, the clock of leases does not.
	maxSleep = time.Second
	// reportTimeout is for one report of the instance's record.
	reportTimeout = 2 * time.Second
	// killGrace is how long a stopping holder waits for its last steps beyond the
	// margin.
	killGrace = time.Second
)

// loop drives the machine. Only Run's goroutine touches it, but for wg. It must not
// wait for anything but its events and its timer: the end of a lease would wait too.
type loop struct {
	*Holder
	m      *machine
	report reporter
	// role is the one that was published.
	role Role
	// told and silent are what OnLease was told last: a lease that is held, and the
	// newest epoch after which the instance was silenced.
	told          LeaseChange
	silent        uint64
	answers       map[uint64]chan any
	cancelPromote context.CancelFunc
	cancelDemote  context.CancelFunc
	stopWaiting   context.CancelFunc
	// bared has room for one: the primary has no model. Each renewal would wake who waits for that
	// in the snapshot.
	bared chan struct{}
	wg    sync.WaitGroup
}

// evReported is the end of a report of the instance's record.
type evReported struct{ ok bool }

func (evReported) apply(*machine, clock.Instant) {}

// Run keeps the lease until ctx ends. Then it fences the instance if it is
// primary, releases the group if that is possible in short time, waits for all
// its goroutines and returns ctx's error.
func (h *Holder) Run(ctx context.Context) error {
	if !h.started.CompareAndSwap(false, true) {
		return errors.New("the holder was already started")
	}
	calls, cancel := context.WithCancel(context.WithoutCancel(ctx))
	h.ctx = calls
	l := &loop{
		Holder:        h,
		m:             newMachine(h.cfg.NodeID, h.cfg.Group, h.cfg.Profile, h.cfg.Kill != nil),
		answers:       map[uint64]chan any{},
		bared:         make(chan struct{}, 1),
		cancelPromote: func() {}, cancelDemote: func() {}, stopWaiting: func() {},
	}
	l.m.gated = h.cfg.Requests != nil
	l.m.gateFences = l.m.gated && h.cfg.Requests.Fences()
	l.m.pace = pace
	l.m.moved = h.cfg.Moved
	l.m.hasFailsafe = h.cfg.Failsafe != nil
	l.m.maxPause = h.cfg.MaxPause
	l.m.demoteAborts = h.cfg.DemoteAborts
	l.m.diskTrouble = h.cfg.DiskTrouble
	l.step(l.look()) // nothing is held yet, so that it may take its time
	l.wg.Go(func() { l.follow(calls) })
	l.wg.Go(func() { l.watch(calls) })
	l.wg.Go(func() { l.inform(calls) })
	l.wg.Go(func() { l.keepModel(calls) })
	l.wg.Go(func() { l.tryBare(calls) })
	switch {
	case h.cfg.Spare:
	case h.cfg.Standby.Suspends():
		l.wg.Go(func() { l.keepStandby(calls) })
	case l.cfg.Preload:
		l.wg.Go(func() { l.keepPreloaded(calls) })
	}
	l.run(ctx)
	close(h.exit)
	cancel()
	l.wg.Wait()
	h.loading <- struct{}{} // whoever loads for a nomination has ended
	return ctx.Err()
}

func (l *loop) run(ctx context.Context) {
	timer := time.NewTimer(maxSleep)
	defer timer.Stop()
	ending := ctx.Done()
	deadline := (<-chan time.Time)(nil)
	for deadline == nil || !l.m.quiet() {
		l.reportDue()
		timer.Reset(l.sleep())
		select {
		case <-ending:
			last := time.NewTimer(2*l.cfg.Profile.FenceMargin + l.cfg.Profile.Lease/3 + killGrace)
			defer last.Stop()
			ending = nil
			deadline = last.C
			l.step(evStop{})
		case <-deadline:
			if l.cfg.Clock.Now() < l.m.lease.ValidUntil() {
				l.log.Warn("stopped before the lease was released: the lease will expire", "epoch", l.m.lease.Epoch())
			} else {
				l.log.Info("stopped with an expired lease that could not be released", "epoch", l.m.lease.Epoch())
			}
			l.publishRole(Role{Epoch: l.role.Epoch}, l.m.lease)
			return
		case ev := <-l.events:
			l.step(ev)
		case <-timer.C:
			l.step(evTimer{})
		}
	}
}

// reportDue writes the instance's record to the log if that is due.
func (l *loop) reportDue() {
	if i := l.report.due(l.cfg.Clock.Now()); i != nil {
		l.call(reportTimeout, func(ctx context.Context) event {
			res, err := l.cfg.Proposer.Propose(ctx, &pb.Command{
				Op: &pb.Command_ReportInstance{ReportInstance: &pb.ReportInstance{Instance: i}},
			})
			return evReported{ok: err == nil && res.GetCode() == pb.ResultCode_RESULT_CODE_OK}
		})
	}
}

func (l *loop) sleep() time.Duration {
	at := min(l.m.wake(), l.report.at())
	now := l.cfg.Clock.Now()
	if at >= now.Add(maxSleep) {
		return maxSleep
	}
	return max(at.Sub(now), 0)
}

// pace lets renewals happen just before the common instants at which a leader would send its
// followers an append anyway: the renewal is one. A short interval is kept exactly.
func pace(interval time.Duration) time.Duration {
	const early = 4 * time.Millisecond
	if interval < 2*timeralign.Step {
		return interval
	}
	return timeralign.In(interval+early) - early
}

// step gives the machine an event and does what it says. The clock is read
// before: for a nomination and for renewals that is q.
func (l *loop) step(ev event) {
	now := l.cfg.Clock.Now()
	if q, ok := ev.(question); ok {
		l.answers[q.id] = q.answer
		ev = q.event
	}
	if e, ok := ev.(evReported); ok {
		l.report.done(now, e.ok)
	}
	if e, ok := ev.(evLooked); ok {
		l.report.check(e.at, e.own)
	}
	actions := l.m.step(now, ev)
	switch ev.(type) {
	case evStatus, evInfo, evDemoted, evLoadFailed, evUnable, evLooked: // what it lacks depends on what the log wants
		l.report.want = l.record()
	}
	if l.told.Epoch == l.m.lease.Epoch() {
		l.tellHeld() // what is published below counts on the renewal
	}
	// The gate is told first, whatever comes after.
	for _, a := range actions {
		if r, ok := a.(actRole); ok {
			l.publishRole(r.role, r.lease)
		}
	}
	// A PRIMARY that was not said, because the lease seemed to be over, is said once it
	// has been renewed.
	l.publishRole(l.m.role, l.m.lease)
	l.tellEnded(now)
	l.tellHeld()
	l.publishSnapshot()
	for _, a := range actions {
		l.act(a)
	}
}

func (l *loop) publishSnapshot() {
	m := l.m
	s := Snapshot{
		Group:          l.cfg.Group,
		NodeID:         l.cfg.NodeID,
		Phase:          m.phase.String(),
		Role:           l.role,
		Epoch:          m.lease.Epoch(),
		Known:          m.known,
		Status:         m.status,
		Guarded:        m.canKill || m.gateFences || m.info.Has(pb.Capability_CAPABILITY_LEASE),
		Stopping:       m.stopping,
		UnwillingUntil: m.unwillingUntil,
		Reason:         m.ended,
		Unclean:        m.clean.needed && m.clean.epoch > 0,
		Rollout:        m.rollout,
		Lacks:          m.lacks(),
		Unable:         m.unable(),
		Restarts:       m.restarts,
		BackoffCause:   m.backoffCause,
		PromoteError:   cmp.Or(m.promoteErr, m.wakeErr),
		NeverRan:       m.status.Stopped && !m.wasReady,
		FirstEpoch:     m.pause.first,
		Failsafe:       m.held() && m.hold.failsafe.active,
		Unfenced:       m.unfenced(),
		Wanted:         rollout.Wanted(m.rec, m.rollout, m.node, m.status.Model.GetDigest()),
	}
	if m.held() {
		s.ValidUntil = m.lease.ValidUntil()
	}
	if m.phase == phaseFencing || m.phase == phaseFenced || m.phase == phasePaused {
		s.Ailing = m.fence.since
	}
	if m.phase == phaseDraining {
		s.Drain = &Drain{Since: m.fence.begun, End: m.fence.end, To: m.fence.to, Reason: m.fence.reason}
	}
	for _, c := range m.consents {
		s.PromisedUntil = max(s.PromisedUntil, c.q.Add(m.profile.Lease))
	}
	l.publish(s)
	if bare(s) {
		retry.Wake(l.bared)
	}
}

// record is the instance's record as of now.
func (l *loop) record() *pb.Instance {
	if !l.m.known {
		return nil
	}
	s := l.m.status
	info := l.m.info
	engine := info.Engine
	if info.EngineVersion != "" {
		engine += " " + info.EngineVersion
	}
	if s.State == pb.InstanceState_INSTANCE_STATE_UNSPECIFIED {
		s.State = pb.InstanceState_INSTANCE_STATE_DOWN
	}
	why := cmp.Or(l.m.unable(), l.m.lacks(), s.Reason)
	if s.State == pb.InstanceState_INSTANCE_STATE_READY {
		why = cmp.Or(l.m.unfenced(), why)
	}
	if l.m.held() && l.m.spared() {
		why = reasonSpared + ": " + s.Reason
	}
	r := &pb.Instance{
		Group: l.cfg.Group, NodeId: l.cfg.NodeID, Address: l.cfg.Address, State: s.State, Reason: input.RecordText(why),
		Model: cutModel(s.Model), Tags: l.cfg.Tags, Engine: input.RecordText(engine),
	}
	return proto.Clone(r).(*pb.Instance)
}

// act does one action. What takes time is done aside and comes back as an event.
func (l *loop) act(a action) {
	switch a := a.(type) {
	case actRole: // published by step
	case actAnswer:
		if c, ok := l.answers[a.id]; ok {
			delete(l.answers, a.id)
			c <- a.response
		}
		if r, ok := a.response.(*pb.NominateResponse); ok && r.GetConsent() {
			l.readAhead()
		}
	case actLog:
		if a.warn {
			l.log.Warn(a.text)
		} else {
			l.log.Info(a.text)
		}
	case actRenew:
		l.renew(a)
	case actFailsafe:
		l.askVoters(a)
	case actPromote:
		l.promote(a)
	case actCancelPromote:
		l.cancelPromote()
	case actAwaitIdle:
		l.stopWaiting = l.call(a.limit, func(ctx context.Context) event {
			return evIdle{call: a.call, idle: l.cfg.Requests.Drained(ctx) == nil}
		})
	case actStopWaiting:
		l.stopWaiting()
	case actDemote:
		l.demote(a)
	case actKill:
		l.call(a.timeout, func(ctx context.Context) event {
			return evKilled{epoch: a.epoch, call: a.call, err: l.cfg.Kill(ctx, a.reason)}
		})
	case actServe:
		l.serve(a)
	case actRelease:
		l.call(a.timeout, func(ctx context.Context) event {
			res, err := l.cfg.Proposer.Propose(ctx, &pb.Command{Op: &pb.Command_Release{Release: a.cmd}})
			return evReleased{epoch: a.cmd.GetEpoch(), outcome: outcomeOf(res, err)}
		})
	default:
		panic(fmt.Sprintf("holder: unhandled action %T", a))
	}
}

// publishRole tells the gate. PRIMARY is only said while the lease is valid.
func (l *loop) publishRole(r Role, lease election.Lease) {
	if r.Kind == RolePrimary && !lease.ValidAt(l.cfg.Clock.Now()) {
		return
	}
	if r == l.role {
		return
	}
	l.role = r
	l.publishSnapshot()
	l.cfg.OnRole(r)
}

// call runs fn aside, with a deadline, and brings its event back.
func (l *loop) call(timeout time.Duration, fn func(context.Context) event) context.CancelFunc {
	ctx, cancel := context.WithTimeout(l.ctx, timeout)
	l.wg.Go(func() {
		defer cancel()
		l.tell(l.ctx, fn(ctx))
	})
	return cancel
}

func outcomeOf(res *pb.Result, err error) outcome {
	if err != nil {
		return unknown
	}
	switch res.GetCode() {
	case pb.ResultCode_RESULT_CODE_OK:
		return accepted
	case pb.ResultCode_RESULT_CODE_FENCED, pb.ResultCode_RESULT_CODE_NOT_FOUND, pb.ResultCode_RESULT_CODE_CONFLICT:
		return refused
	}
	return unknown
}

func (l *loop) renew(a actRenew) {
	cmd := &pb.Command{Op: &pb.Command_Renew{Renew: &pb.RenewBatch{
		Holder: l.cfg.NodeID, Items: []*pb.RenewBatch_Item{{
			Group:         l.cfg.Group,
			Epoch:         a.epoch,
			AfterFailsafe: a.afterFailsafe,
			PausedMs:      clock.Millis(a.paused),
			ResumedAgoMs:  clock.Millis(a.resumedAgo),
		}},
	}}}
	l.call(a.timeout, func(ctx context.Context) event {
		res, err := l.cfg.Proposer.Propose(ctx, cmd)
		ev := evRenewed{
			epoch:         a.epoch,
			q:             a.q,
			outcome:       outcomeOf(res, err),
			newest:        res.GetEpoch(),
			afterFailsafe: a.afterFailsafe,
		}
		for _, r := range res.GetRefused() {
			if err == nil && r.GetGroup() == l.cfg.Group {
				ev.outcome = refused
				ev.newest = r.GetNewestEpoch()
			}
		}
		return ev
	})
}

func (l *loop) serve(a actServe) {
	l.call(a.timeout, func(ctx context.Context) event {
		ev := evServed{epoch: a.cmd.GetEpoch()}
		if !a.lease.ValidAt(l.cfg.Clock.Now()) {
			return ev
		}
		res, err := l.cfg.Proposer.Propose(ctx, &pb.Command{Op: &pb.Command_Serving{Serving: a.cmd}})
		ev.outcome = outcomeOf(res, err)
		ev.newest = res.GetEpoch()
		return ev
	})
}

// watch brings the instance's status to the loop until ctx ends.
func (l *loop) watch(ctx context.Context) {
	for tries := 0; ctx.Err() == nil; tries++ {
		err := l.cfg.Instance.Watch(ctx, func(s Status) {
			tries = 0
			l.tell(ctx, evStatus{status: s})
		})
		if ctx.Err() != nil {
			return
		}
		l.log.Warn("the instance's status watch stopped", "error", err)
		if tries >= 2 {
			l.tell(ctx, evStatus{
				status: Status{
					State:  pb.InstanceState_INSTANCE_STATE_DOWN,
					Reason: input.RecordText("cannot watch the instance: " + hastate.Reason(err)),
				},
			})
		}
		if retry.Sleep(ctx, retry.Delay(tries, firstRetry, lastRetry)) != nil {
			return
		}
	}
}

// inform asks the instance what it can, whenever it has come up.
func (l *loop) inform(ctx context.Context) {
	up, asked := false, false
	tries := 0
	for ctx.Err() == nil {
		s, news := l.watchSnapshot()
		now := s.Known && s.Status.State != pb.InstanceState_INSTANCE_STATE_DOWN
		if now && !up {
			asked, tries = false, 0
		}
		up = now
		if up && !asked {
			if asked = l.tellInfo(ctx); !asked {
				if retry.Sleep(ctx, retry.Delay(tries, firstRetry, lastRetry)) != nil {
					return
				}
				tries++
				continue
			}
		}
		select {
		case <-news:
		case <-ctx.Done():
		}
	}
}

func (l *loop) tellInfo(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, reportTimeout)
	defer cancel()
	info, err := l.cfg.Instance.Info(ctx)
	if err != nil {
		l.log.Debug("cannot get the instance's description", "error", err)
		return false
	}
	return l.tell(ctx, evInfo{info: info})
}
