// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"bytes"
	"cmp"
	"errors"
	"io"
	"net/http"
	"net/url"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hastate/hastate/gate/internal/dialect"
	"github.com/hastate/hastate/gate/internal/splice"
	"github.com/hastate/hastate/gate/resume"
	"github.com/hastate/hastate/internal/servers/prefill"
)

// The results of a stream that has lost its server.
const (
	resumeDone    = "resumed"
	resumeRefused = "refused"
	resumeFailed  = "failed"
)

const reasonTooManyLosses = "too many model servers failed while serving this request: "

// resumeState is what an exchange needs to survive its server.
type resumeState struct {
	// resends is set if the route and the endpoint allow sending the request again.
	resends bool
	// losses counts the servers that failed during the stream.
	losses int
	// linkFailures counts the lost connections that turned out to be no lost servers.
	linkFailures int
	// suspect is a node whose server reported a fault. It must pass a health check before a retry.
	suspect string
	// fault is what the latest server said if it ended the stream itself, or nil.
	fault *splice.FaultError
	// restarted is set if a server started over after the client had some reasoning.
	restarted bool
	// unprotected is the first reason for which the request would not have survived, or nil.
	unprotected *dialect.Obstacle
	// buffered is the first reason for which text was held back, or nil.
	buffered *dialect.Obstacle
	// refused is why a cut stream is not resumed.
	refused string
}

var (
	bodyNotKept = &dialect.Obstacle{Cause: dialect.CauseLimit, Detail: "the request was not buffered (see kept_body and kept_bytes in gate.limits)"}
	usesState   = &dialect.Obstacle{Cause: dialect.CauseStateful, Detail: "the request uses state or tools of its server"}
	unreadable  = &dialect.Obstacle{Cause: dialect.CauseOutput, Detail: "the response is compressed or in an unknown format"}
	tooLong     = &dialect.Obstacle{Cause: dialect.CauseLimit, Detail: "the response is too long to buffer"}
)

// resumable is the body of a streamed response that outlives its server. A read waits for the next one.
type resumable struct {
	g       *Gate
	x       *exchange
	request *dialect.Request
	out     *http.Request
	// sent is the current server's request.
	sent *http.Request
	// body is the current server's response, and lost is how it ended.
	body io.ReadCloser
	lost error
	// ready is for the client, and end follows it.
	ready []byte
	end   error
	// waits is set once the gate may be what keeps the client waiting.
	waits bool
	// kept is this stream's part of Gate.kept.
	kept int64
	// continuation is the size of the last request that resumed the stream.
	continuation int
	// exposed is set while the loss of the server would end the stream.
	exposed atomic.Bool

	// mu guards the fields below. A planned move reads them while active is set, and keepAlive at
	// any time. While active is not set, only the reader changes the output, and reads it without mu.
	mu     sync.Mutex
	active bool
	// pending is set from when events are ready until the reader's caller has them.
	pending bool
	stream  *splice.Stream
	// model identifies the model version that generated the client's output.
	model string
	// probe is the pending check of the current server, or nil.
	probe *prefillProbe
	// unchecked reaches that server if a check of the request's conversion has yet to follow the probe.
	unchecked func() sideChannel
}

// streamOf returns the resumable stream that a response starts or continues, or nil.
func (g *Gate) streamOf(x *exchange, t target, res *http.Response) (*resumable, *failure) {
	s, status := x.stream, res.StatusCode
	fits := x.Generates && status == http.StatusOK && x.Dialect.Frames(res)
	switch {
	case s != nil && !fits:
		busy := status == http.StatusServiceUnavailable || status == http.StatusTooManyRequests
		return nil, &failure{
			status: http.StatusBadGateway, reason: "the next primary responded with " + statusWithReason(res),
			final: !busy && status < http.StatusInternalServerError, started: !busy && status >= http.StatusInternalServerError,
		}
	case s == nil && (!fits || !x.resends):
		return nil, nil
	case s == nil:
		body, ok := x.body.whole(x.length)
		if !ok {
			x.unprotected, x.refused = bodyNotKept, bodyNotKept.Detail
			return nil, nil
		}
		s = &resumable{g: g, x: x, request: x.Dialect.Parse(body)}
		s.stream = splice.New(s.request, splice.Policy{ReplayOnly: x.Resume == resume.Same, Trust: x.Resume == resume.Any, Hold: x.Resume == resume.Always})
	}
	if s.sent, x.fault = res.Request, nil; !s.stream.Delivered() {
		s.model = g.modelOf(x.Group, t.name(g.cfg.Node))
		s.stream.SetSupport(prefill.Support{})
		if fields := s.stream.ProbeFields(); fields != "" {
			s.probe = g.probePrefill(x.Group, t, res.Request, fields, prefillTTL)
			if req := res.Request; x.Resume == resume.Always {
				s.unchecked = func() sideChannel { return g.sideChannel(t, req) }
				s.pollProbe() // so that the check runs while the server reads the prompt
			}
		}
	}
	return s, nil
}

func (g *Gate) modelOf(group, node string) string {
	if g.cfg.Model == nil {
		return ""
	}
	return g.cfg.Model(group, node)
}

// unknownModel reports whether a model's identity has neither name nor version.
func unknownModel(id string) bool { return id == "" || id == ":" }

// start returns the client's response body, given the first server's.
func (s *resumable) start(out *http.Request, body io.ReadCloser) io.ReadCloser {
	s.out, s.body = out, body
	s.setActive(true)
	s.waits = s.x.Resume == resume.Always
	events := newKeepAlive(s, func() { s.x.all(nil) })
	return struct {
		io.Reader
		io.Closer
	}{streamAPI{dialect: s.x.Dialect}.reportErrors(events, s.x), events}
}

// mayWait implements silentReader.
func (s *resumable) mayWait() bool { return s.waits }

// keepAlive implements silentReader.
func (s *resumable) keepAlive() string {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.pending {
		return "" // it would overtake those events
	}
	if s.active {
		s.pollProbe()
		if events := s.stream.Unblocked(); events != "" {
			return events
		}
	}
	return s.stream.KeepAlive()
}

// produce adds events from the stream to those that are ready.
func (s *resumable) produce(events func() []byte) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.ready = append(s.ready, events()...)
	s.pending = len(s.ready) > 0
}

func (s *resumable) setActive(active bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.active = active
}

// Read implements io.Reader.
func (s *resumable) Read(p []byte) (int, error) {
	if s.waits && len(s.ready) == 0 {
		s.produce(func() []byte { return nil }) // clears pending
	}
	for len(s.ready) == 0 {
		switch {
		case s.end != nil:
			return 0, s.end
		case s.lost != nil && !s.waits && !s.stream.Finished():
			s.waits = true
			return 0, nil // so that the caller starts its keep-alives
		case s.lost != nil:
			if s.lost, s.end = nil, s.switchServer(s.lost); s.end != nil {
				s.ready = append(s.ready, s.ownError()...)
			}
		default:
			n, err := s.body.Read(p)
			s.feed(p[:n], err)
		}
	}
	n := copy(p, s.ready)
	s.ready = s.ready[n:]
	return n, nil
}

// feed processes the result of one read from the server.
func (s *resumable) feed(p []byte, readErr error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.active {
		s.lost = errMoved // p could make the stream impossible to continue
		return
	}
	s.pollProbe()
	var err error
	s.ready, err = s.stream.Feed(p)
	s.lost, s.pending = readErr, len(s.ready) > 0
	if fault, ok := errors.AsType[*splice.FaultError](err); ok {
		s.lost, s.x.suspect, s.x.fault = err, s.x.node, fault
	} else if errors.Is(err, splice.ErrNextStep) {
		s.lost = err
	} else if err != nil {
		s.end = s.failed(err)
	}
	s.account()
	o := s.stream.Obstacle()
	if o != nil && o.Cause == dialect.CauseServer && s.probe != nil {
		o = nil // not known yet
	}
	if s.probe == nil && s.x.buffered == nil {
		s.x.buffered = s.stream.Buffered()
	}
	s.exposed.Store(o != nil)
	s.x.unprotected = cmp.Or(s.x.unprotected, o)
}

func (s *resumable) pollProbe() {
	for s.probe != nil && s.probe.finished() {
		done := s.probe
		if s.probe = nil; s.unchecked != nil {
			s.probe, s.unchecked = s.g.prefills.checkConversion(done, s.unchecked, s.request), nil
		}
		if s.probe == nil {
			s.stream.SetSupport(done.support)
		}
	}
}

// account counts the stream's memory against the gate's budget.
func (s *resumable) account() {
	now := int64(s.stream.Kept() + cap(s.ready)) // released output stays until the client reads it
	if more := now - s.kept; more != 0 && s.g.kept.Add(more) > s.g.cfg.Limits.KeptBytes && more > 0 && now > freeReservation {
		s.stream.Release()
	}
	s.kept = now
}

// switchServer finds the next server after the current one's stream has ended. An error ends the
// response, and is io.EOF if that is complete.
func (s *resumable) switchServer(lost error) error {
	g, x := s.g, s.x
	s.setActive(false)
	if gone := s.out.Context().Err(); gone != nil {
		return gone
	}
	var whole bool
	s.produce(func() (events []byte) {
		events, whole = s.stream.End(errors.Is(lost, io.EOF))
		return events
	})
	if whole {
		if s.stream.Uncounted() {
			counted := s.countInput(lost)
			s.produce(func() []byte { return []byte(s.stream.Close(counted)) })
		}
		return io.EOF
	}
	if o := s.stream.Obstacle(); o != nil && o.Cause != dialect.CauseServer { // the next server may do better
		x.refused = s.stream.Refusal(o).Error()
		return &failure{reason: x.refused}
	}
	if err := s.reconnect(lost); err != nil {
		return s.failed(err)
	}
	if s.setActive(true); errors.Is(lost, splice.ErrNextStep) {
		return nil
	}
	if x.by.fallback != "" && x.Dialect.Framing == dialect.SSE {
		s.ready = append(s.ready, ": "+headerFallback+": "+x.by.fallback+"\n\n"...) // the headers were sent long ago
	}
	g.metrics.resumes.WithLabelValues(x.label(), resumeDone).Inc()
	g.resumeLog.Do(func() {
		g.log.Info("resumed a stream; more within a second are not logged", "group", x.Group, "server", x.node)
	})
	return nil
}

// ownError returns the error event with which a healthy server ended a stream that is not resumed,
// or "". The error concerns the request, so the client gets it as it would without the gate.
func (s *resumable) ownError() string {
	x := s.x
	if x.fault == nil || errors.Is(s.end, io.EOF) || x.fault.Event == "" || s.g.sideChannel(x.by, s.sent).health(s.out.Context()) != http.StatusOK {
		return ""
	}
	x.crash.id = "" // nothing has crashed
	return x.fault.Event
}

// reconnect replaces body with the next server's response to the request that prepare builds.
func (s *resumable) reconnect(lost error) error {
	g, x := s.g, s.x
	nextStep := errors.Is(lost, splice.ErrNextStep) // no server has failed
	if !nextStep && !errors.Is(lost, errMoved) && !s.countLoss() {
		if x.fault != nil {
			return errors.New("the request has failed too often")
		}
		return errors.New(reasonTooManyLosses + lost.Error())
	}
	_ = s.body.Close() // it has failed
	from, cut := x.by, x.wasCut()
	x.end()
	s.probe, x.until, x.pause = nil, time.Time{}, x.cooldown/2
	if !nextStep {
		x.retries++
		if err := g.hold(s.out.Context(), x, x.at, &failure{reason: lost.Error()}); err != nil {
			return err
		}
	}
	res, err := g.reach(x, s.out) //nolint:bodyclose // see Close
	if err != nil {
		return err
	}
	if s.body = res.Body; !cut && !nextStep {
		from.judge(x.sample, true)
	}
	return nil
}

// countInput returns the next server's response to the CountRequest, or nil. The client has all of
// the output, so a failure costs it only the count.
func (s *resumable) countInput(lost error) []byte {
	var response []byte
	err := s.reconnect(lost)
	if err == nil {
		response, err = io.ReadAll(io.LimitReader(s.body, s.g.cfg.Limits.KeptBody))
	}
	if err != nil {
		s.g.log.Debug("cannot count the input tokens of a completed stream", "group", s.x.Group, "error", err)
	}
	return response
}

// countLoss reports whether another server may get the request, which may be what crashes them.
func (s *resumable) countLoss() bool {
	if s.x.losses++; s.stream.Fresh() {
		s.x.lost = 0
		s.x.noteCrash(s.x.at)
	} else if !s.g.again(s.x, s.x.fault == nil) {
		return false
	}
	return s.x.losses < maxLosses || s.g.excuseLinkFailure(s.x, s.x.fault == nil)
}

// prepare gives req the body with which the server at t resumes the stream.
func (s *resumable) prepare(t target, req *http.Request) *failure {
	if s.stream.Uncounted() {
		s.replaceBody(req, s.request.CountRequest())
		return nil
	}
	refuse := func(reason string) *failure {
		s.x.refused = reason
		return &failure{status: http.StatusBadGateway, final: true, reason: reason}
	}
	model := s.g.modelOf(s.x.Group, t.name(s.g.cfg.Node))
	sameModel := !s.stream.Delivered() || unknownModel(s.model) || s.model == model
	if !sameModel && unknownModel(model) { // a failed primary keeps its lease until it is fenced
		return failureIf(true, "the next primary's model server is not ready")
	} else if !sameModel && !s.stream.Restartable() {
		return refuse("the next primary has another model version")
	}
	if fields := s.stream.ProbeFields(); fields != "" && s.stream.Delivered() {
		support, err := s.g.probePrefill(s.x.Group, t, req, fields, recentPrefill).wait(req.Context())
		if err != nil {
			return failureIf(true, "cannot verify that the next primary continues responses: "+err.Error())
		}
		s.stream.SetSupport(support)
	}
	body, err := s.next(sameModel, s.g.sideChannel(t, req).poster(req.Context()))
	if o, permanent := errors.AsType[*dialect.Obstacle](err); permanent {
		s.x.unprotected = cmp.Or(s.x.unprotected, o)
		return refuse(err.Error())
	} else if err != nil {
		return failureIf(true, err.Error())
	}
	if path := s.stream.Path(); path != "" {
		req.URL = &url.URL{Scheme: req.URL.Scheme, Host: req.URL.Host, Path: path}
	}
	if s.stream.Restarted() {
		s.x.restarted, s.model = true, model
	}
	s.replaceBody(req, body)
	return nil
}

// next returns the next server's request. Keep-alives continue while that server is asked about it.
func (s *resumable) next(sameModel bool, post prefill.Post) ([]byte, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !sameModel {
		return s.stream.Restart(), nil
	}
	return s.stream.Next(func(path string, body []byte) (int, []byte, error) {
		s.mu.Unlock()
		defer s.mu.Lock()
		return post(path, body)
	})
}

// replaceBody sends body in place of the client's, and counts it against the gate's buffer in place of the previous one.
func (s *resumable) replaceBody(req *http.Request, body []byte) {
	s.x.copies.add(len(body) - s.continuation)
	s.continuation = len(body)
	req.ContentLength, req.TransferEncoding, req.Trailer = int64(len(body)), nil, nil
	req.GetBody = func() (io.ReadCloser, error) { return io.NopCloser(bytes.NewReader(body)), nil }
	req.Body, _ = req.GetBody() // it never fails
}

// failed ends a stream for which resumption was tried.
func (s *resumable) failed(err error) error {
	if s.out.Context().Err() == nil && s.x.refused == "" {
		s.g.metrics.resumes.WithLabelValues(s.x.label(), resumeFailed).Inc()
	}
	return &failure{reason: err.Error()} // without the cause, which may be io.EOF
}

// Close implements io.Closer.
func (s *resumable) Close() error {
	s.setActive(false)
	s.g.kept.Add(-s.kept)
	s.kept = 0
	return s.body.Close()
}
