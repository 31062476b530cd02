// SPDX-License-Identifier: Apache-2.0

package client

import (
	"context"
	"errors"
	"fmt"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/security/auth"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// maxSilence bounds the growing patience with streams that fall silent: it is
// several times the longest interval of heartbeats that nodes use.
const maxSilence = 4 * time.Second

// errSilent is why a stream was given up.
var errSilent = errors.New("the node stopped responding")

// stopError ends follow with the error inside: the consumer wants no more.
type stopError struct{ error }

func (e stopError) Unwrap() error { return e.error }

// guard ends a stream that is silent while it is waited for. The time in which
// the consumer handles a message does not count.
type guard struct {
	cancel context.CancelCauseFunc
	timer  *time.Timer
	// limit is for messages after the first one.
	limit time.Duration
	heard bool
}

func newGuard(cancel context.CancelCauseFunc, first, limit time.Duration) *guard {
	return &guard{cancel: cancel, limit: limit, timer: time.AfterFunc(first, func() { cancel(errSilent) })}
}

// recv runs one receive under the guard.
func (g *guard) recv(receive func() error) error {
	if g.heard {
		g.timer.Reset(g.limit)
	}
	err := receive()
	g.timer.Stop()
	if err == nil {
		g.heard = true
	}
	return err
}

// follow runs a stream again and again, at one endpoint after the other, until
// ctx ends or the stream's function returns a stopError or an error that no other
// endpoint and no waiting can mend. Once an endpoint has sent something, refusals are no such
// errors: what was granted before may be granted again, and nobody would begin the watch anew.
func (c *Client) follow(
	ctx context.Context,
	what string,
	stream func(ctx context.Context, cc grpc.ClientConnInterface, g *guard) error,
) error {
	back := newBackoff()
	first := c.opts.AttemptTimeout
	silence := silenceAttempts * c.opts.AttemptTimeout
	refused := make(refusals)
	granted := false
	for {
		ep, err := c.pool.best()
		if err != nil {
			return err
		}
		sctx, cancel := context.WithCancelCause(ctx)
		g := newGuard(cancel, first, silence)
		err = hastate.FromStatus(stream(sctx, ep.conn, g))
		g.timer.Stop()
		if errors.Is(context.Cause(sctx), errSilent) {
			err = fmt.Errorf("%w: %w", errSilent, err)
			if g.heard {
				// Perhaps its heartbeats are slower than that.
				silence = max(silence, min(2*silence, maxSilence))
			} else {
				// Perhaps all nodes are slow: beginning again and again makes them slower.
				first = min(2*first, maxPatience*c.opts.AttemptTimeout)
			}
		}
		cancel(nil)
		if stop, ok := errors.AsType[stopError](err); ok {
			return stop.error
		}
		if endsNow(ctx, err) {
			<-ctx.Done()
		}
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}
		granted = granted || g.heard
		if refused.final(c.pool, ep, err) && (!granted || !refuses(err)) {
			return err
		}
		c.log.Warn("watch failed, resuming at another node", "watch", what, "address", ep.addr, "error", err)
		c.pool.blame(ep, err)
		if g.heard {
			back.Reset()
			first = c.opts.AttemptTimeout
		}
		if back.Wait(ctx) != nil {
			return context.Cause(ctx)
		}
	}
}

// endsNow tells a stream that the node has ended at the caller's deadline, which ran
// out there a moment before it does here. gRPC calls that CANCELLED, and only once the
// deadline has passed here, too, DEADLINE_EXCEEDED. A node never ends a watch without
// an error.
func endsNow(ctx context.Context, err error) bool {
	end, limited := ctx.Deadline()
	code := status.Code(err)
	return limited &&
		(code == codes.DeadlineExceeded || code == codes.Canceled) &&
		time.Until(end) < 100*time.Millisecond
}

// lasting tells an error that stays the same everywhere: the caller asked wrongly, or the
// client is closed.
func lasting(err error) bool {
	return status.Code(err) == codes.InvalidArgument || errors.Is(err, hastate.ErrClosed) || auth.Denied(err)
}

// probe asks a node again and again whether it still answers, and ends a stream to
// it when it does not, twice. It is for streams on which nothing need come for a long
// time. It returns when ctx ends.
func (c *Client) probe(ctx context.Context, cc grpc.ClientConnInterface, cancel context.CancelCauseFunc) {
	answers := func(patience time.Duration) bool {
		short, done := context.WithTimeout(ctx, patience)
		defer done()
		_, err := pb.NewClusterServiceClient(cc).Status(short, &pb.StatusRequest{OnlyLeader: true})
		return err == nil
	}
	for retry.Sleep(ctx, silenceAttempts*c.opts.AttemptTimeout) == nil {
		// All watches of a client would begin anew elsewhere: one slow answer is no reason.
		if !answers(c.opts.AttemptTimeout) && !answers(2*c.opts.AttemptTimeout) && ctx.Err() == nil {
			cancel(errSilent)
			return
		}
	}
}
