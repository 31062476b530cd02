// SPDX-License-Identifier: Apache-2.0

package adapter

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/connectivity"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/status"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/base/retry"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

const (
	// minRetry and maxRetry bound the wait between two attempts to connect. The
	// first is short because the port of a process that is being killed may
	// accept for a moment longer.
	minRetry = 2 * time.Millisecond
	maxRetry = 250 * time.Millisecond
	// deadStream is how many intervals of silence end a stream, so that a
	// connection whose other side has vanished is made anew.
	deadStream = 10
	// statusGap is between two statuses, unless they come more slowly: a server that says the same
	// without a pause must not take the processor from its node.
	statusGap = time.Millisecond
)

// errNoStatus ends a stream over which nothing comes, from this side.
var errNoStatus = errors.New("no status")

func (g *grpcInstance) Watch(ctx context.Context, report func(Status)) error {
	v := &view{interval: g.cfg.Interval, failAfter: g.cfg.FailAfter}
	return watch(ctx, g.cfg, v, report, g.feed)
}

// feed probes the port first and then holds a stream, over and over: when the
// stream breaks, the port tells at once whether the process is gone. gRPC's own
// reconnecting would wait out its back-off.
func (g *grpcInstance) feed(ctx context.Context, emit func(event) bool) {
	pace := newPace(g.cfg.Interval)
	broken := ""
	for {
		where, err := g.probePort(ctx)
		switch where {
		case refused:
			g.forget()
			broken = ""
			if !emit(g.absent(err)) {
				return
			}
		case unclear:
			if !emit(event{kind: failed, reason: text(err.Error())}) {
				return
			}
		case accepted:
			if broken != "" && !emit(event{kind: failed, reason: broken}) {
				return
			}
			answered := false
			err = g.session(ctx, func(e event) bool {
				answered = answered || e.kind != failed
				return emit(e)
			})
			if ctx.Err() != nil {
				return
			}
			broken = unheard(err)
			g.cfg.Logger.Debug("instance: connection closed", "target", g.cfg.Target, "error", err)
			if answered && pace.ended(time.Now()) {
				continue
			}
		}
		if retry.Sleep(ctx, pace.next()) != nil {
			return
		}
	}
}

// pace is that of the attempts to connect.
type pace struct {
	backoff retry.Backoff
	// fresh is when the pauses last began anew.
	fresh time.Time
}

func newPace(interval time.Duration) *pace {
	return &pace{backoff: retry.Backoff{First: minRetry, Max: min(maxRetry, max(interval, minRetry))}}
}

// ended is told of a connection over which the server has answered. Most likely it was killed just
// now: the next probe comes without a pause, and others soon after it, because its port may accept
// for a moment longer. A server that closes every connection gets that once in maxRetry.
func (p *pace) ended(now time.Time) (atOnce bool) {
	if now.Sub(p.fresh) < maxRetry {
		return false
	}
	p.fresh = now
	p.backoff.Reset()
	return true
}

// next is the pause before the next attempt.
func (p *pace) next() time.Duration { return p.backoff.Next() }

// absent is what a port that refuses connections says, err: that the process is gone,
// if Watch has seen it end.
func (g *grpcInstance) absent(err error) event {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.sawEnd {
		return event{kind: gone, reason: text(err.Error())}
	}
	return event{kind: failed, reason: text(err.Error())}
}

// session is the life of one connection. It never returns nil.
func (g *grpcInstance) session(ctx context.Context, emit func(event) bool) (err error) {
	conn, err := g.dial()
	if err != nil {
		return err
	}
	defer func() { _ = conn.Close() }() // all its calls have ended
	client := pb.NewInstanceServiceClient(conn)
	info, err := g.getInfo(ctx, client)
	if err != nil {
		return err
	}
	end := g.setLive()
	word := false
	defer func() { end(word && ctx.Err() == nil && !errors.Is(err, errNoStatus)) }()
	pass := emit
	emit = func(e event) bool {
		word = word || e.kind == heard
		e.status.Disconnects = g.disconnects.Load()
		if info.Has(pb.Capability_CAPABILITY_LEASE) && e.status.Role != pb.Role_ROLE_STANDBY {
			g.mu.Lock()
			e.lease = g.lease
			g.mu.Unlock()
		}
		return pass(e)
	}
	if info.Has(pb.Capability_CAPABILITY_STATUS) {
		err = g.stream(ctx, client, emit)
		if status.Code(err) != codes.Unimplemented {
			return err
		}
		g.cfg.Logger.Warn("instance: declares STATUS and does not implement WatchStatus", "target", g.cfg.Target)
	}
	return g.poll(ctx, conn, emit)
}

// setLive notes that there is a connection; the returned function, that there is none any
// more, and whether the server, which was heard over it, has ended it.
func (g *grpcInstance) setLive() (end func(sawEnd bool)) {
	live := make(chan struct{})
	g.mu.Lock()
	defer g.mu.Unlock()
	g.live = live
	g.heard = nil
	g.sawEnd = false
	return func(sawEnd bool) {
		g.mu.Lock()
		defer g.mu.Unlock()
		close(live)
		g.sawEnd = sawEnd
		if g.live == live {
			g.live = nil
			g.heard = nil
		}
	}
}

// hear notes the newest status of the watch.
func (g *grpcInstance) hear(st Status) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.live != nil {
		g.heard = &st
	}
}

// stream passes on what WatchStatus sends.
func (g *grpcInstance) stream(ctx context.Context, client pb.InstanceServiceClient, emit func(event) bool) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	patience := time.Duration(max(deadStream, 2*g.cfg.FailAfter)) * g.cfg.Interval
	watchdog := time.AfterFunc(patience, func() { cancel(fmt.Errorf("%w for %v", errNoStatus, patience)) })
	defer watchdog.Stop()
	stream, err := client.WatchStatus(ctx, &pb.WatchStatusRequest{IntervalMs: g.intervalMillis()})
	if err != nil {
		return err
	}
	last := (time.Time{})
	for {
		msg, err := stream.Recv()
		if err != nil {
			if cause := context.Cause(ctx); cause != nil {
				return cause
			}
			if errors.Is(err, io.EOF) {
				return errors.New("the server closed the status stream")
			}
			return err
		}
		watchdog.Reset(patience)
		g.heardClock(msg.GetClockUs())
		st := statusOf(msg)
		g.hear(st)
		if !emit(event{kind: heard, status: st}) || time.Since(last) < statusGap && retry.Sleep(ctx, statusGap) != nil {
			return ctx.Err()
		}
		last = time.Now()
	}
}

// poll asks for the health once an interval, and at once when the connection
// breaks.
func (g *grpcInstance) poll(ctx context.Context, conn *grpc.ClientConn, emit func(event) bool) error {
	for {
		e := g.health(ctx, conn)
		if ctx.Err() != nil {
			return ctx.Err()
		}
		if e.kind == failed && conn.GetState() != connectivity.Ready {
			return errors.New(e.reason)
		}
		if !emit(e) {
			return ctx.Err()
		}
		next, cancel := context.WithTimeout(ctx, g.cfg.Interval)
		broke := conn.WaitForStateChange(next, connectivity.Ready)
		cancel()
		if broke {
			return errors.New("the connection was closed")
		}
	}
}

// health asks grpc.health.v1, and GetInfo of a server that has no health
// service.
func (g *grpcInstance) health(ctx context.Context, conn *grpc.ClientConn) event {
	ctx, cancel := context.WithTimeout(ctx, g.cfg.Timeout)
	defer cancel()
	resp, err := healthpb.NewHealthClient(conn).Check(ctx, &healthpb.HealthCheckRequest{})
	ready := event{kind: heard, status: Status{State: pb.InstanceState_INSTANCE_STATE_READY}}
	switch {
	case err == nil && resp.GetStatus() == healthpb.HealthCheckResponse_SERVING:
		return ready
	case err == nil:
		return event{kind: unready, reason: "health service reports " + resp.GetStatus().String()}
	case status.Code(err) == codes.Unimplemented:
		ready.status.Reason = "responds, but has no health service"
		_, err = pb.NewInstanceServiceClient(conn).GetInfo(ctx, &pb.GetInfoRequest{})
		if err == nil || status.Code(err) == codes.Unimplemented {
			return ready
		}
	}
	return event{kind: failed, reason: unheard(err)}
}

// unheard is for people why a server was not heard.
func unheard(err error) string {
	if errors.Is(err, context.DeadlineExceeded) || status.Code(err) == codes.DeadlineExceeded {
		return "request timed out"
	}
	return text(hastate.Reason(err))
}

// statusOf checks and bounds what a server sent.
func statusOf(msg *pb.WatchStatusResponse) Status {
	st := Status{
		State: msg.GetState(), Role: msg.GetRole(), InFlight: msg.GetInFlight(), Queued: msg.GetQueued(),
		Steps: msg.GetStepsTotal(), Epoch: msg.GetEpoch(), Reason: text(msg.GetReason()),
	}
	for _, m := range msg.GetModels()[:min(len(msg.GetModels()), maxModels)] {
		st.Models = append(st.Models, modelOf(m))
	}
	if len(st.Models) > 0 {
		st.Model = st.Models[0]
	}
	_, known := pb.InstanceState_name[int32(st.State)]
	if !known || st.State == pb.InstanceState_INSTANCE_STATE_UNSPECIFIED {
		// It answers; more cannot be said of a state that we do not know.
		st.Reason = text(fmt.Sprintf("reported the unknown state %d: %s", msg.GetState(), st.Reason))
		st.State = pb.InstanceState_INSTANCE_STATE_LIVE
	}
	return st
}

// modelOf makes a model that a server named one that the log takes: with another,
// nothing that the node reports of the instance would be written. A name or digest
// that had to be changed is no model's.
func modelOf(m *pb.ModelRef) *pb.ModelRef {
	return &pb.ModelRef{
		Name: bounded(m.GetName(), hastate.MaxNameBytes), Version: bounded(m.GetVersion(), hastate.MaxNameBytes),
		Digest: bounded(m.GetDigest(), hastate.MaxTextBytes),
	}
}
