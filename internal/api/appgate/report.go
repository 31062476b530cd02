// SPDX-License-Identifier: Apache-2.0

package appgate

import (
	"context"
	"crypto/rand"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hastate/hastate/internal/base/build"
	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/gate/traffic"
	"github.com/hastate/hastate/internal/peerpb"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

const (
	// resendFor is how long an unconfirmed report waits for its member before another one gets it.
	resendFor = 2 * time.Minute
	// maxUnconfirmed bounds those reports. Beyond it, the counts wait in the meter.
	maxUnconfirmed = 16
	// leaveTimeout is how long a report waits for leaveOthers.
	leaveTimeout = 250 * time.Millisecond
)

// reporter sends the gate's request counts and metrics to one member at a time.
type reporter struct {
	*follower
	id    string
	meter traffic.Meter
	// sequence is the number of the last report.
	sequence uint64
	// to is the member that got it. follower.mu guards it.
	to *member
	// listedAt has the addresses of the members that may still expect reports.
	listedAt map[string]bool
	// resending has a goroutine for each unconfirmed report, and unconfirmed counts them.
	resending   sync.WaitGroup
	unconfirmed atomic.Int32
	// finishing is closed when the gate stops.
	finishing chan struct{}
}

func newReporter() *reporter {
	return &reporter{id: rand.Text(), listedAt: map[string]bool{}, finishing: make(chan struct{})}
}

// report returns whether the gate has had requests since the last call.
func (r *reporter) report(ctx context.Context, stopped bool) (busy bool) {
	var running uint64
	for _, count := range r.meter.InFlight() {
		running += count
	}
	busy = running > 0
	to, found := r.recipient()
	if !found {
		return busy
	}

	r.leaveOthers(ctx, to.address)
	r.sequence++
	req := &peerpb.ReportAppGateRequest{
		Gate: &pb.AppGateStatus{
			Id:      r.id,
			Name:    r.cfg.Name,
			Version: build.Version(),
			Traffic: r.meter.LastMinute(),
			Running: running,
		},
		Stopped:  stopped,
		Sequence: r.sequence,
	}
	if stopped || r.unconfirmed.Load() < maxUnconfirmed {
		req.Metrics = r.meter.Metrics.Take()
		if stopped || to.table.Quorum { // otherwise they are safer here
			req.Counts = r.meter.Take()
		}
	}
	hasCounts := len(req.GetMetrics())+len(req.GetCounts()) > 0

	if r.send(ctx, to.client, req) {
		return busy || hasCounts
	}
	r.mu.Lock()
	r.to = nil
	r.mu.Unlock()
	if hasCounts {
		r.unconfirmed.Add(1)
		r.resending.Go(func() {
			defer r.unconfirmed.Add(-1)
			r.resend(ctx, to.address, req)
		})
	}
	return busy || hasCounts
}

// leaveOthers tells the earlier recipients that the gate now reports to the member at address. They
// would otherwise take it for silent whenever that member does not respond.
func (r *reporter) leaveOthers(ctx context.Context, address string) {
	r.listedAt[address] = true
	earlier := map[string]peerpb.AppGateServiceClient{}
	r.mu.Lock()
	for _, m := range r.responding() {
		if r.listedAt[m.address] && m.address != address {
			earlier[m.address] = m.client
		}
	}
	r.mu.Unlock()

	ctx, cancel := context.WithTimeout(ctx, leaveTimeout)
	defer cancel()
	req := &peerpb.ReportAppGateRequest{
		Gate:     &pb.AppGateStatus{Id: r.id, Name: r.cfg.Name, Version: build.Version()},
		Stopped:  true,
		Sequence: r.sequence,
	}
	for other, client := range earlier {
		if r.send(ctx, client, req) {
			delete(r.listedAt, other)
		}
	}
}

func (r *reporter) send(
	ctx context.Context,
	to peerpb.AppGateServiceClient,
	req *peerpb.ReportAppGateRequest,
) (ok bool) {
	ctx, cancel := context.WithTimeout(ctx, reportInterval)
	defer cancel()
	_, err := to.ReportAppGate(ctx, req)
	if err != nil {
		r.cfg.Logger.Debug("cannot report to a member", "error", err)
	}
	return err == nil
}

// resend repeats a report to the member at address, because only that one knows whether it has
// counted it. If the member stays away, it most likely has not, and another one gets the report.
func (r *reporter) resend(ctx context.Context, address string, req *peerpb.ReportAppGateRequest) {
	req.Resent = true
	for deadline := time.Now().Add(resendFor); time.Now().Before(deadline) && !r.isFinishing(); {
		if r.sendTo(ctx, address, req) || retry.SleepOrWake(ctx, reportInterval, r.finishing) != nil {
			return
		}
	}
	if to, found := r.recipient(); found {
		r.send(ctx, to.client, req)
	}
}

// sendTo is send over a new connection.
func (r *reporter) sendTo(ctx context.Context, address string, req *peerpb.ReportAppGateRequest) (ok bool) {
	conn, err := r.dial(address)
	if err != nil {
		return false
	}
	defer func() { _ = conn.Close() }()
	return r.send(ctx, peerpb.NewAppGateServiceClient(conn), req)
}

// finish gives the unconfirmed reports one last try, and waits for that.
func (r *reporter) finish() {
	close(r.finishing)
	r.resending.Wait()
}

func (r *reporter) isFinishing() bool {
	select {
	case <-r.finishing:
		return true
	default:
		return false
	}
}

// recipient returns a copy of a member that responds. It stays with one for as long as that has a
// quorum.
func (r *reporter) recipient() (_ member, found bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	members := r.responding()
	if len(members) == 0 {
		return member{}, false
	}
	if !slices.Contains(members, r.to) || !r.to.table.Quorum {
		r.to = members[0]
	}
	return *r.to, true
}
