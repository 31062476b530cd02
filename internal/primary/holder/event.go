// SPDX-License-Identifier: Apache-2.0

package holder

import (
	"errors"
	"time"

	"github.com/hastate/hastate/election"
	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/internal/peerpb"
	"github.com/hastate/hastate/internal/status/condition"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// event is an input of the machine. Its apply method changes the machine and emits the actions that
// follow at once. Whatever depends on a deadline is left to tick.
type event interface {
	apply(m *machine, now clock.Instant)
}

// errLapsed reports that the lease had expired when the loop was about to call Promote.
var errLapsed = errors.New("the lease has expired")

// outcome is how a proposal ended.
type outcome int

const (
	// unknown: the proposal may or may not be in the log.
	unknown outcome = iota
	// accepted: it is committed and has taken effect.
	accepted
	// refused: it is committed and had no effect.
	refused
)

type (
	// evTimer reports that the time of nextWake has come.
	evTimer struct{}
	// evInfo carries the instance's description of itself.
	evInfo struct{ info Info }
	// evStatus carries a new status of the instance.
	evStatus struct{ status Status }
	// evLoadFailed reports that the instance could not load a model.
	evLoadFailed struct {
		digest string
		code   condition.Code
		why    string
	}
	// evRecord carries a committed record of the group, from the local state or from Granted.
	evRecord struct{ group *pb.Group }
	// evNominate is a leader's request for consent. A lease would count from the event's time.
	evNominate struct {
		id  uint64
		req *peerpb.NominateRequest
	}
	// evFence is a leader's request to give up the lease.
	evFence struct {
		id  uint64
		req *peerpb.FenceRequest
	}
	// evFenceAbandoned reports that the sender of an evFence has stopped waiting.
	evFenceAbandoned struct{ id uint64 }
	// evCancelDrain is an operator's request to keep serving.
	evCancelDrain struct {
		id    uint64
		epoch uint64
	}
	// evIdle is the result of actAwaitIdle.
	evIdle struct {
		call int
		// idle is set if the wait ended because no request is left.
		idle bool
	}
	// evHandoff is the node's request to give up the lease for a graceful stop.
	evHandoff struct {
		id     uint64
		drain  time.Duration
		reason string
	}
	// evRejoin undoes evHandoff.
	evRejoin struct{}
	// evStop reports that Run's context has ended.
	evStop struct{}
	// evRenewed is the result of actRenew.
	evRenewed struct {
		epoch uint64
		// newest is the group's newest epoch, according to the log's result.
		newest uint64
		// leaseStart was read before the renewal was sent.
		leaseStart    clock.Instant
		outcome       outcome
		afterFailsafe bool
	}
	// evPromoted is the result of actPromote.
	evPromoted struct {
		epoch uint64
		model *pb.ModelRef
		err   error
		// refresh is actPromote.refresh.
		refresh bool
		// timerEnd is the end of the lease as the instance was told it.
		timerEnd clock.Instant
		// timerBound is timerEnd if the call was sent with a reading of the instance's clock. It holds
		// even if the call has failed, and reaches the instance later.
		timerBound clock.Instant
		// late is set if too little of the lease was left to call the instance.
		late bool
	}
	// evDemoted is the result of actDemote.
	evDemoted struct {
		epoch uint64
		call  int
		err   error
	}
	// evKilled is the result of actKill.
	evKilled struct {
		epoch uint64
		call  int
		err   error
	}
	// evServed is the result of actServe.
	evServed struct {
		epoch uint64
		// newest is the group's newest epoch, according to the log's result.
		newest  uint64
		outcome outcome
	}
	// evReleased is the result of actRelease.
	evReleased struct {
		epoch   uint64
		outcome outcome
	}
)

// action is an output of the machine, which the loop performs. A result comes back as an event.
type action any

type (
	// actRole publishes a role; PRIMARY only if lease is valid at that moment.
	actRole struct {
		role  Role
		lease election.Lease
	}
	// actRenew proposes a renewal. The lease will count from leaseStart, the time of the step.
	actRenew struct {
		epoch         uint64
		leaseStart    clock.Instant
		timeout       time.Duration
		afterFailsafe bool
		// paused is RenewBatch.Item.PausedMs.
		paused time.Duration
		// resumedAgo is RenewBatch.Item.ResumedAgoMs.
		resumedAgo time.Duration
	}
	// actPromote calls Promote if lease is valid at that moment.
	actPromote struct {
		lease   election.Lease
		margin  time.Duration
		model   *pb.ModelRef
		timeout time.Duration
		// refresh is set if the call only extends the lease timer of a promoted instance.
		refresh bool
		// draining tells the instance that the lease is to end once its work has.
		draining bool
	}
	// actCancelPromote cancels the Promote call in flight.
	actCancelPromote struct{}
	// actAwaitIdle waits until the gate has no request left.
	actAwaitIdle struct {
		call  int
		limit time.Duration
	}
	// actStopWaiting ends that wait.
	actStopWaiting struct{}
	// actDemote calls Demote and cancels any earlier Demote call.
	actDemote struct {
		epoch uint64
		call  int
		mode  pb.DemoteMode
		// idle is set if the gate has seen its last request end. Otherwise a drain cuts the rest.
		idle     bool
		deadline time.Duration
		timeout  time.Duration
	}
	// actKill calls Config.Kill. Its call is 0 at the end of a lease, and a number in a cleanup.
	actKill struct {
		epoch   uint64
		call    int
		reason  string
		timeout time.Duration
	}
	// actServe proposes Serving if lease is valid at that moment.
	actServe struct {
		lease   election.Lease
		cmd     *pb.Serving
		timeout time.Duration
	}
	// actRelease proposes a Release.
	actRelease struct {
		cmd     *pb.Release
		timeout time.Duration
	}
	// actAnswer answers a request: a *peerpb.NominateResponse, a *peerpb.FenceResponse, a
	// *peerpb.CancelDrainResponse, or nil for a handoff.
	actAnswer struct {
		id       uint64
		response any
	}
	// actLog writes a line to the node's log.
	actLog struct {
		warn bool
		text string
	}
)
