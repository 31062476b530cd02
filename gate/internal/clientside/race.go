// SPDX-License-Identifier: Apache-2.0

package clientside

import (
	"bufio"
	"context"
	"crypto/sha256"
	"errors"
	"io"
	"maps"
	"net/http"
	"time"

	"github.com/hastate/hastate/gate/internal/exchange"
	"github.com/hastate/hastate/gate/internal/protocol"
	"github.com/hastate/hastate/gate/internal/upstream"
)

// raceRetry is the time between two tries to start a second attempt.
const raceRetry = 250 * time.Millisecond

// secondAttempt races the first attempt of a request whose host is silent or whose engine has
// stalled. It has a call of its own, which gets as far as the first byte of a response. If the
// first attempt has delivered nothing by then, the first is canceled, and the request's usual retry
// finds the response already there.
type secondAttempt struct {
	x *call
	// first is the attempt that it races, which has waited since waitingSince with that stream.
	first        *exchange.Attempt
	waitingSince int64
	stream       *resumable
	// cause is what is wrong with the first attempt.
	cause error
	// mayWait lets it queue, with priority, when all servers are full.
	mayWait bool

	ctx    context.Context
	cancel context.CancelFunc
	// won passes x to the request. Otherwise lost is closed.
	won, lost chan struct{}
}

// movedError cancels an attempt that has lost a race. Like any move, that does not count as a lost
// server.
type movedError struct{ error }

// Is implements errors.Is.
func (movedError) Is(target error) bool { return target == exchange.ErrMoved }

// prefetched is the response that a second attempt got, with its table entry and context.
type prefetched struct {
	attempt *exchange.Attempt
	ctx     context.Context
	res     *http.Response
	digest  [sha256.Size]byte
}

// racing reports whether a second attempt may still win. It needs mu.
func (x *call) racing() bool {
	if x.second == nil {
		return false
	}
	select {
	case <-x.second.lost:
		return false
	default:
		return true
	}
}

// lockWithStream locks the call and its stream, and returns the stream, which may be nil.
func (x *call) lockWithStream() (_ *resumable, unlock func()) {
	for {
		x.mu.Lock()
		s := x.stream
		if s == nil {
			return nil, x.mu.Unlock
		}
		x.mu.Unlock()
		s.mu.Lock()
		x.mu.Lock()
		if x.stream == s {
			return s, func() {
				x.mu.Unlock()
				s.mu.Unlock()
			}
		}
		x.mu.Unlock()
		s.mu.Unlock()
	}
}

// stalled reports whether a is the request's attempt and has delivered nothing since a time. It
// needs lockWithStream.
func (x *call) stalled(a *exchange.Attempt, since int64) bool {
	reading := x.stream != nil && x.stream.active || !x.Answered.Load()
	return a == x.attempt && a.Active() && since != 0 && a.WaitingSince() == since && reading
}

// newSecondAttempt returns a second attempt for a stalled attempt, or nil if it may have none now.
// A stream that has all of its output needs none, and its attempt is canceled: the gate writes the
// closing events itself.
func newSecondAttempt(a *exchange.Attempt, self string, now time.Time, cause error, mayWait bool) *secondAttempt {
	x := callOf(a.Request)
	since := a.WaitingSince()
	s, unlock := x.lockWithStream()
	defer unlock()
	if x.second != nil || x.allowance().LastTry(true) || now.Before(x.nextRace) || !x.stalled(a, since) {
		return nil
	}
	if s != nil && s.stream.Finished() {
		s.active = false
		a.Cancel(movedError{cause})
		return nil
	}
	placed := *x.balanced
	placed.full = nil
	placed.Waited = false
	y := &call{Exchange: x.Copy(), g: x.g}
	y.parent = x
	y.Body = x.Body
	y.resends = x.resends
	y.out = x.out
	y.balanced = &placed
	y.fallback = &fallbackState{failed: maps.Clone(x.fallback.failed)}
	y.refusals = x.refusals
	y.racesNode = x.at.name(self)
	y.races = a
	y.fallback.avoid(x.at)
	if s != nil {
		y.stream = &resumable{g: s.g, x: y, request: s.request, stream: s.stream.Fork(), model: s.model}
	}
	r := &secondAttempt{
		x:            y,
		first:        a,
		waitingSince: since,
		stream:       s,
		cause:        cause,
		mayWait:      mayWait,
		won:          make(chan struct{}),
		lost:         make(chan struct{}),
	}
	r.ctx, r.cancel = context.WithCancel(x.out.Context())
	x.second = r
	x.nextRace = now.Add(raceRetry)
	return r
}

// run returns when the request has adopted the second attempt, or the first has won.
func (r *secondAttempt) run(g *Gate) {
	y := r.x
	x := r.x.parent
	defer y.Copies.Release()
	f := r.send(g)
	failed := f != nil && f.Started && r.ctx.Err() == nil
	sent := f == nil || f.Started || f.Final
	if sent && !failed && errors.Is(r.cause, exchange.ErrStalled) {
		x.budget.SpendStall(time.Now())
	}
	if f == nil {
		r.finishRace()
		select {
		case r.won <- struct{}{}:
			g.metrics.races.WithLabelValues(y.Group, "used").Inc()
			return
		case <-r.ctx.Done():
		}
	} else if failed {
		g.noteFailure(y, y.at, f.Reason, true)
		g.recordLoss(y, f.Cause, false)
	}
	y.End()
	r.cancel()
	if sent {
		g.metrics.races.WithLabelValues(y.Group, "discarded").Inc()
	}
	x.mu.Lock()
	if x.second == r && (f == nil || !f.Final) { // another may try
		x.second = nil
	}
	x.mu.Unlock()
	close(r.lost)
}

// send returns nil when the second attempt has a response. It needs a place like any request, so
// that an overloaded pool gets no extra load.
func (r *secondAttempt) send(g *Gate) (f *protocol.Failure) {
	defer func() { // as net/http does for a handler
		if p := recover(); p != nil {
			g.cfg.Log.Error("panic in a second attempt", "group", r.x.Group, "error", p)
			f = &protocol.Failure{Final: true}
		}
	}()
	y := r.x
	p := g.pools[r.x.Group]
	out := r.x.out.WithContext(r.ctx)
	noPlace := &protocol.Failure{}
	for {
		t, ok := g.chooseBalanced(y)
		if !ok {
			return noPlace
		}
		if !p.tryPlace(y, t) {
			if !r.mayWait {
				return noPlace
			}
			server, _ := p.await(y, out)
			if server.Node == "" {
				return noPlace
			}
			t = p.occupy(g, y, server)
		}
		//nolint:bodyclose // it is in y.prefetched
		if _, f = g.try(y, t, out); f == nil || !y.overflows(t.name(g.cfg.Node), f) {
			return f
		}
	}
}

// finishRace cancels the first attempt, unless it has produced output; then it cancels the second.
func (r *secondAttempt) finishRace() {
	x := r.x.parent
	s, unlock := x.lockWithStream()
	defer unlock()
	if x.second != r || s != r.stream || !x.stalled(r.first, r.waitingSince) {
		x.dropSecond(r.first)
		return
	}
	if s != nil {
		s.active = false
	}
	r.first.Cancel(movedError{r.cause})
}

// dropSecond cancels the second attempt of an attempt that is still running. It needs mu.
func (x *call) dropSecond(a *exchange.Attempt) {
	if r := x.second; r != nil && r.first == a && a.Active() {
		r.cancel()
		x.second = nil
	}
}

// checkRace cancels the second attempt if the first has delivered something, or its server has
// recovered.
func checkRace(a *exchange.Attempt, trouble bool) {
	x := callOf(a.Request)
	if x == nil {
		return
	}
	x.mu.Lock()
	defer x.mu.Unlock()
	if x.second != nil && (!trouble || a.WaitingSince() != x.second.waitingSince) {
		x.dropSecond(a)
	}
}

// adoptSecond waits for the second attempt after the first has failed, and makes it the request's
// next one. ok is false if there is none, or it has failed too and a third may follow.
func (x *call) adoptSecond() (_ target, _ *protocol.Failure, ok bool) {
	x.mu.Lock()
	r := x.second
	x.second = nil
	x.mu.Unlock()
	if r == nil {
		return target{}, nil, false
	}
	y := r.x
	select {
	case <-r.won:
		*x.balanced = *y.balanced
		x.place = y.place
		x.visit = y.visit
		x.prefetched = y.prefetched
		return y.at, nil, true
	case <-r.lost:
		return target{}, &protocol.Failure{
			Status: http.StatusBadGateway,
			Final:  true,
			Reason: "the second attempt failed too",
		}, !x.allowance().MayRun(true)
	}
}

// prefetch waits for the first byte of a second attempt's response.
func (x *call) prefetch(req *http.Request, res *http.Response) *protocol.Failure {
	x.prefetched = &prefetched{attempt: x.attempt, ctx: req.Context(), res: res, digest: x.digest(req)}
	if res.StatusCode != http.StatusOK {
		return &protocol.Failure{Final: true, Reason: "the model server responded with status " + res.Status}
	}
	body := bufio.NewReaderSize(res.Body, 1)
	exchange.SetReader(res, body)
	if _, err := body.Peek(1); err != nil && res.ContentLength != 0 {
		return upstream.Failure(err)
	}
	return nil
}

// takePrefetched returns the second attempt's response, if there is one and its request was the
// same as req.
func (x *call) takePrefetched(req *http.Request) *http.Response {
	p := x.prefetched
	if p == nil || p.digest != x.digest(req) {
		x.discardPrefetched()
		return nil
	}
	x.prefetched = nil
	return p.res
}

func (x *call) discardPrefetched() {
	if x.prefetched != nil {
		_ = x.prefetched.res.Body.Close() // it is not wanted
		x.prefetched = nil
	}
}

// digest identifies a request that resumes a stream. It is zero for the client's own request.
func (x *call) digest(req *http.Request) (sum [sha256.Size]byte) {
	if x.stream == nil {
		return sum
	}
	h := sha256.New()
	body, _ := req.GetBody() // see replaceBody
	_, _ = io.WriteString(h, req.URL.Path+"\n")
	_, _ = io.Copy(h, body)
	return [sha256.Size]byte(h.Sum(nil))
}
