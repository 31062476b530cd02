// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"bufio"
	"context"
	"crypto/sha256"
	"errors"
	"io"
	"maps"
	"net/http"
	"time"
)

// raceRetry is the time between two tries to start a rival.
const raceRetry = 250 * time.Millisecond

// raceState lets a request run on a second server while the host of its attempt is silent, or its engine has stalled.
type raceState struct {
	// owner is set in the exchange of a rival, and is that of the client.
	owner *exchange
	// races is the first attempt then, and racesNode is its node.
	races     *liveAttempt
	racesNode string
	// prefetched is the response that a rival has for the current attempt, or nil.
	prefetched *prefetched

	// attemptState.mu guards the fields below.
	rival    *rival
	nextRace time.Time
}

// rival is a second attempt. It has an exchange of its own, which gets as far as the first byte of a
// response. If the first attempt has delivered nothing by then, that is canceled, and the request's
// usual retry finds its response already there.
type rival struct {
	x *exchange
	// first is the attempt that it races, which has waited since waitingSince with that stream.
	first        *liveAttempt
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

// movedError cancels an attempt that has lost a race. Like any move, that does not count as a lost server.
type movedError struct{ error }

// Is implements errors.Is.
func (movedError) Is(target error) bool { return target == errMoved }

// prefetched is a rival's attempt and its response.
type prefetched struct {
	attempt *liveAttempt
	ctx     context.Context
	res     *http.Response
	digest  [sha256.Size]byte
}

// racing reports whether a rival may still win. It needs mu.
func (x *exchange) racing() bool {
	if x.rival == nil {
		return false
	}
	select {
	case <-x.rival.lost:
		return false
	default:
		return true
	}
}

// lockWithStream locks the exchange and its stream, which it returns. That may be nil.
func (x *exchange) lockWithStream() (_ *resumable, unlock func()) {
	for {
		x.mu.Lock()
		s := x.stream
		if s == nil {
			return nil, x.mu.Unlock
		}
		x.mu.Unlock()
		s.mu.Lock()
		if x.mu.Lock(); x.stream == s {
			return s, func() { x.mu.Unlock(); s.mu.Unlock() }
		}
		x.mu.Unlock()
		s.mu.Unlock()
	}
}

// stalled reports whether a is the request's attempt and has delivered nothing since a time. It needs
// lockWithStream.
func (x *exchange) stalled(a *liveAttempt, since int64) bool {
	reading := x.stream != nil && x.stream.active || !x.answered.Load()
	return a == x.attempt && a.Active() && since != 0 && a.WaitingSince() == since && reading
}

// newRival returns a rival for a stalled attempt, or nil if it may have none now. A stream that has all
// of its output needs none, and its attempt is canceled: the gate writes the closing events itself.
func newRival(a *liveAttempt, self string, now time.Time, cause error, mayWait bool) *rival {
	x, since := a.Request, a.WaitingSince()
	s, unlock := x.lockWithStream()
	defer unlock()
	if x.rival != nil || x.allowance().LastTry(true) || now.Before(x.nextRace) || !x.stalled(a, since) {
		return nil
	}
	if s != nil && s.stream.Finished() {
		s.active = false
		a.Cancel(movedError{cause})
		return nil
	}
	placed := *x.balanced
	placed.full, placed.waited = nil, false
	y := &exchange{Route: x.Route, requestInfo: x.requestInfo}
	y.owner, y.body, y.keyName, y.resends, y.out = x, x.body, x.keyName, x.resends, x.out
	y.balanced, y.fallback, y.refusals, y.racesNode = &placed, &fallbackState{failed: maps.Clone(x.fallback.failed)}, x.refusals, x.at.name(self)
	y.races = a
	y.fallback.avoid(x.at)
	y.copies.budget = x.copies.budget
	if s != nil {
		y.stream = &resumable{g: s.g, x: y, request: s.request, stream: s.stream.Fork(), model: s.model}
	}
	r := &rival{x: y, first: a, waitingSince: since, stream: s, cause: cause, mayWait: mayWait, won: make(chan struct{}), lost: make(chan struct{})}
	r.ctx, r.cancel = context.WithCancel(x.out.Context())
	x.rival, x.nextRace = r, now.Add(raceRetry)
	return r
}

// run returns when the request has taken the rival over, or the rival has lost.
func (r *rival) run(g *Gate) {
	y, x := r.x, r.x.owner
	defer y.copies.release()
	f := r.send(g)
	sent, failed := f == nil || f.started || f.final, f != nil && f.started && r.ctx.Err() == nil
	if sent && !failed && errors.Is(r.cause, errStalled) {
		x.budget.SpendStall(time.Now())
	}
	if f == nil {
		r.finishRace()
		select {
		case r.won <- struct{}{}:
			g.metrics.pools.races.WithLabelValues(y.Group, "used").Inc()
			return
		case <-r.ctx.Done():
		}
	} else if failed {
		g.noteFailure(y, y.at, f.reason, true)
		g.again(y, f.cause, false)
	}
	y.end()
	r.cancel()
	if sent {
		g.metrics.pools.races.WithLabelValues(y.Group, "discarded").Inc()
	}
	x.mu.Lock()
	if x.rival == r && (f == nil || !f.final) { // another may try
		x.rival = nil
	}
	x.mu.Unlock()
	close(r.lost)
}

// send returns nil when the rival has a response. It needs a place like any request, so that an
// overloaded pool gets no extra load.
func (r *rival) send(g *Gate) (f *failure) {
	defer func() { // as net/http does for a handler
		if p := recover(); p != nil {
			g.log.Error("panic in a second attempt", "group", r.x.Group, "error", p)
			f = &failure{final: true}
		}
	}()
	y, p, out, noPlace := r.x, g.pools[r.x.Group], r.x.out.WithContext(r.ctx), &failure{}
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
		if _, f = g.try(y, t, out); f == nil || !y.overflows(t.name(g.cfg.Node), f) { //nolint:bodyclose // it is in y.prefetched
			return f
		}
	}
}

// finishRace cancels the first attempt, unless it has produced output; then it cancels the second.
func (r *rival) finishRace() {
	x := r.x.owner
	s, unlock := x.lockWithStream()
	defer unlock()
	if x.rival != r || s != r.stream || !x.stalled(r.first, r.waitingSince) {
		x.dropRival(r.first)
		return
	}
	if s != nil {
		s.active = false
	}
	r.first.Cancel(movedError{r.cause})
}

// dropRival cancels the rival of an attempt that is still running. It needs mu.
func (x *exchange) dropRival(a *liveAttempt) {
	if r := x.rival; r != nil && r.first == a && a.Active() {
		r.cancel()
		x.rival = nil
	}
}

// checkRace ends the race of an attempt that has delivered something, or whose server is no longer in
// trouble. The attempt is ahead of its rival then.
func checkRace(a *liveAttempt, trouble bool) {
	x := a.Request
	x.mu.Lock()
	defer x.mu.Unlock()
	if x.rival != nil && (!trouble || a.WaitingSince() != x.rival.waitingSince) {
		x.dropRival(a)
	}
}

// adoptRival makes the rival of a failed attempt the request's next one, when it has a response. ok
// is false if there is none.
func (x *exchange) adoptRival() (_ target, _ *failure, ok bool) {
	x.mu.Lock()
	r := x.rival
	x.rival = nil
	x.mu.Unlock()
	if r == nil {
		return target{}, nil, false
	}
	y := r.x
	select {
	case <-r.won:
		*x.balanced, x.place, x.resumeWarming, x.prefetched = *y.balanced, y.place, y.resumeWarming, y.prefetched
		return y.at, nil, true
	case <-r.lost:
		return target{}, &failure{status: http.StatusBadGateway, final: true, reason: "the second attempt failed too"}, !x.allowance().MayRun(true)
	}
}

// prefetch waits for the first byte of a rival's response.
func (x *exchange) prefetch(req *http.Request, res *http.Response) *failure {
	x.prefetched = &prefetched{attempt: x.attempt, ctx: req.Context(), res: res, digest: x.digest(req)}
	if res.StatusCode != http.StatusOK {
		return &failure{final: true, reason: "the model server responded with status " + res.Status}
	}
	body := bufio.NewReaderSize(res.Body, 1)
	res.Body = struct {
		io.Reader
		io.Closer
	}{body, res.Body}
	if _, err := body.Peek(1); err != nil && res.ContentLength != 0 {
		return failed(err)
	}
	return nil
}

// takePrefetched returns the rival's response, if there is one and its request was the same as req.
func (x *exchange) takePrefetched(req *http.Request) *http.Response {
	p := x.prefetched
	if p == nil || p.digest != x.digest(req) {
		x.discardPrefetched()
		return nil
	}
	x.prefetched = nil
	return p.res
}

func (x *exchange) discardPrefetched() {
	if x.prefetched != nil {
		_ = x.prefetched.res.Body.Close() // it is not wanted
		x.prefetched = nil
	}
}

// digest identifies a request that resumes a stream. It is zero for the client's own request.
func (x *exchange) digest(req *http.Request) (sum [sha256.Size]byte) {
	if x.stream == nil {
		return sum
	}
	h := sha256.New()
	body, _ := req.GetBody() // see replaceBody
	_, _ = io.WriteString(h, req.URL.Path+"\n")
	_, _ = io.Copy(h, body)
	return [sha256.Size]byte(h.Sum(nil))
}
