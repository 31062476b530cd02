// SPDX-License-Identifier: Apache-2.0

package clientside

import (
	"bytes"
	"cmp"
	"errors"
	"io"
	"net/http"
	"net/url"
	"sync"
	"sync/atomic"

	"github.com/hastate/hastate/gate/internal/attempts"
	"github.com/hastate/hastate/gate/internal/buffer"
	"github.com/hastate/hastate/gate/internal/dialect"
	"github.com/hastate/hastate/gate/internal/exchange"
	"github.com/hastate/hastate/gate/internal/protocol"
	"github.com/hastate/hastate/gate/internal/splice"
	"github.com/hastate/hastate/gate/internal/stream"
	"github.com/hastate/hastate/gate/internal/upstream"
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

var (
	bodyNotKept = &dialect.Obstacle{
		Cause:  dialect.CauseLimit,
		Detail: "the request was not buffered (see kept_body and kept_bytes in gate.limits)",
	}
	usesState = &dialect.Obstacle{
		Cause:  dialect.CauseStateful,
		Detail: "the request uses state or tools of its server",
	}
	unreadable = &dialect.Obstacle{
		Cause:  dialect.CauseOutput,
		Detail: "the response is compressed or in an unknown format",
	}
	tooLong = &dialect.Obstacle{Cause: dialect.CauseLimit, Detail: "the response is too long to buffer"}
)

// resumable implements stream.Resumer: it continues a response at another server.
type resumable struct {
	g       *Gate
	x       *call
	request *dialect.Request
	events  *stream.Stream
	// sent is the current server's request.
	sent *http.Request
	// end is why the response cannot go on with any server, or nil.
	end error
	// full is set if the latest server has refused to continue because the context is full.
	full bool
	// kept is this stream's part of exchange.Config.Kept.
	kept int64
	// continuation is the size of the last request that resumed the stream.
	continuation int
	// exposed is set while the loss of the server would end the stream.
	exposed atomic.Bool

	// mu guards the fields below. A planned move reads them while active is set, and keepAlive at
	// any time. While active is not set, only the reader changes the output, and reads it without
	// mu.
	mu     sync.Mutex
	active bool
	stream *splice.Stream
	// model identifies the model version that generated the client's output.
	model string
	// probe is the pending check of the current server, or nil.
	probe *prefillProbe
	// unchecked reaches that server if a check of the request's conversion has yet to follow the
	// probe.
	unchecked func() upstream.Channel
}

// parseAhead parses a long request in the background while its server reads the prompt, so that
// streamOf need not.
func (g *Gate) parseAhead(x *call) {
	if x.parsed == nil && x.parent == nil && x.resends && x.Info.Streams && x.Length > buffer.SmallBody {
		body, _ := x.Body.Whole(x.Length) // Streams is set only for a whole body
		x.parsed = sync.OnceValue(func() *dialect.Request { return x.Info.Dialect.Parse(body).Scanned() })
		g.background.Go(func() {
			defer func() { _ = recover() }() // the request's own call of parsed panics again
			x.parsed()
		})
	}
}

// streamOf returns the resumable stream that a response starts or continues, or nil.
func (g *Gate) streamOf(x *call, t target, res *http.Response) (*resumable, *protocol.Failure) {
	s := x.stream
	status := res.StatusCode
	fits := x.Info.Generates && status == http.StatusOK && x.Info.Dialect.Frames(res)
	switch {
	case s != nil && !fits:
		busy := status == http.StatusServiceUnavailable || status == http.StatusTooManyRequests
		reason := statusWithReason(res)
		s.mu.Lock()
		s.full = status == http.StatusBadRequest && s.stream.EndsIfFull(reason)
		s.mu.Unlock()
		return nil, &protocol.Failure{
			Status:  http.StatusBadGateway,
			Reason:  "the next primary responded with " + reason,
			Final:   !busy && status < http.StatusInternalServerError,
			Started: !busy && status >= http.StatusInternalServerError,
		}
	case s == nil && (!fits || !x.resends):
		return nil, nil
	case s == nil:
		body, ok := x.Body.Whole(x.Length)
		if !ok {
			x.Result.Unprotected = bodyNotKept
			x.Result.NotResumed = bodyNotKept.Detail
			return nil, nil
		}
		if x.parsed == nil {
			x.parsed = func() *dialect.Request { return x.Info.Dialect.Parse(body) }
		}
		s = &resumable{g: g, x: x, request: x.parsed()}
		s.stream = splice.New(s.request, splice.Policy{
			ReplayOnly: x.Resume == resume.Same,
			Trust:      x.Resume == resume.Any,
			Hold:       x.Resume == resume.Always,
			VLLM:       g.cfg.Cluster.Kind(x.Group).Name == "vllm",
		})
	}
	s.sent = res.Request
	x.Result.Fault = nil
	if !s.stream.Delivered() {
		s.model = g.cfg.Cluster.Model(x.Group, t.name(g.cfg.Node))
		s.stream.SetSupport(prefill.Support{})
		if fields := s.stream.ProbeFields(); fields != "" {
			s.probe = g.probePrefill(x, t, res.Request, fields, prefillTTL)
			if s.request.Conversion(s.probe.expired) == "" {
				s.stream.SetSupport(s.probe.expired) // so that text does not wait for a renewal
			}
			if req := res.Request; x.Resume == resume.Always {
				s.unchecked = func() upstream.Channel { return g.sideChannel(t, req) }
				s.pollProbe() // so that the check runs while the server reads the prompt
			}
		}
	}
	return s, nil
}

// unknownModel reports whether a model's identity has neither name nor version.
func unknownModel(id string) bool { return id == "" || id == ":" }

// Resume makes a request's stream outlive its server. It reports false if the request has no such
// stream.
func Resume(request *exchange.Exchange, events *stream.Stream) bool {
	x := callOf(request)
	if x == nil || x.stream == nil {
		return false
	}
	s := x.stream
	s.events = events
	events.Resumer = s
	s.setActive(true)
	if x.Resume == resume.Always {
		events.StartKeepAlives(s.keepAlive)
	}
	return true
}

// prefilled is the number of input tokens that an earlier server has generated. s may be nil.
func (s *resumable) prefilled() int {
	if s == nil {
		return 0
	}
	return s.stream.Prefilled()
}

// plannedRecovery is what the stream can do if it leaves a healthy server for one of the
// successors, which are model versions. It needs mu.
func (s *resumable) plannedRecovery(successors []string) attempts.Recovery {
	if !s.active {
		return attempts.None
	}
	s.pollProbe()
	switch {
	case len(successors) != 1 || successors[0] != s.model || !s.stream.MovableSoon():
		return attempts.None
	case !s.stream.Movable():
		return attempts.ResumeSoon
	case s.stream.AtRisk():
		return attempts.ResumeAtRisk
	}
	return attempts.Resume
}

// keepAlive returns events for a client that has waited for a while.
func (s *resumable) keepAlive() string {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.active {
		s.pollProbe()
		if events := s.stream.Unblocked(); events != "" {
			return events
		}
	}
	return s.stream.KeepAlive()
}

// produce sends events from the stream to the client.
func (s *resumable) produce(events func() []byte) {
	s.events.Send(func() []byte {
		s.mu.Lock()
		defer s.mu.Unlock()
		return events()
	})
}

func (s *resumable) setActive(active bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.active = active
}

// Moved reports whether the stream is leaving its server.
func (s *resumable) Moved() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return !s.active
}

// ServerEnded returns nil once the next server has responded, and otherwise the error that ends the
// response. rest is the last server's incomplete event.
func (s *resumable) ServerEnded(lost error, rest []byte) error {
	if s.end != nil {
		return s.end
	}
	s.end = s.switchServer(lost, rest)
	if s.end != nil {
		own := s.ownError()
		s.produce(func() []byte { return []byte(own) })
	}
	return s.end
}

// PassThrough gives up resumption, and returns the held events.
func (s *resumable) PassThrough() ([]byte, error) {
	return s.advance(s.stream.PassThrough)
}

// Receive returns the client's events for one of the server. An error ends that server's stream.
func (s *resumable) Receive(event []byte) ([]byte, error) {
	return s.advance(func() ([]byte, error) { return s.stream.Receive(event) })
}

// advance changes the stream, and records what it could survive afterward.
func (s *resumable) advance(change func() ([]byte, error)) ([]byte, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.active {
		return nil, exchange.ErrMoved // the change could make the stream impossible to continue
	}
	s.pollProbe()
	events, err := change()
	if fault, ok := errors.AsType[*splice.FaultError](err); ok {
		s.x.Result.Fault = fault
	} else if err != nil && !errors.Is(err, splice.ErrNextStep) {
		s.end = s.failed(err)
		err = s.end
	}
	s.account(len(events))
	o := s.stream.Obstacle()
	if o != nil && o.Cause == dialect.CauseServer && s.probe != nil {
		o = nil // not known yet
	}
	if s.probe == nil && s.x.Result.Buffered == nil {
		s.x.Result.Buffered = s.stream.Buffered()
	}
	s.exposed.Store(o != nil)
	s.x.Result.Unprotected = cmp.Or(s.x.Result.Unprotected, o)
	return events, err
}

func (s *resumable) pollProbe() {
	for s.probe != nil && s.probe.finished() {
		done := s.probe
		s.probe = nil
		if s.unchecked != nil {
			s.probe = s.g.prefills.checkConversion(done, s.unchecked, s.request)
			s.unchecked = nil
		}
		if s.probe == nil {
			s.stream.SetSupport(done.support)
		}
	}
}

// account counts the stream's memory against the gate's budget. Released output stays until the
// client reads it.
func (s *resumable) account(released int) {
	now := int64(s.stream.Kept() + s.events.Unread() + released)
	more := now - s.kept
	if more != 0 && s.g.cfg.Kept.Add(more) > s.g.cfg.Limits.KeptBytes && more > 0 && now > buffer.FreeReservation {
		s.stream.Release()
	}
	s.kept = now
}

// switchServer finds the next server after the current one's stream has ended. An error ends the
// response, and is io.EOF if that is complete.
func (s *resumable) switchServer(lost error, rest []byte) error {
	g := s.g
	x := s.x
	s.setActive(false)
	if gone := s.x.out.Context().Err(); gone != nil {
		return gone
	}
	var whole bool
	s.produce(func() (events []byte) {
		events, whole = s.stream.End(rest, errors.Is(lost, io.EOF))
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
		x.Result.NotResumed = s.stream.Refusal(o).Error()
		return &protocol.Failure{Reason: x.Result.NotResumed}
	}
	err := s.reconnect(lost)
	if err != nil && s.full {
		s.full = false
		return s.switchServer(splice.ErrNextStep, nil)
	}
	if err != nil {
		return s.failed(err)
	}
	s.setActive(true)
	if errors.Is(lost, splice.ErrNextStep) {
		return nil
	}
	if x.by.fallback != "" && x.Info.Dialect.Framing == dialect.SSE {
		// The headers were sent long ago.
		s.produce(func() []byte { return []byte(dialect.Comment(protocol.HeaderFallback + ": " + x.by.fallback)) })
	}
	g.metrics.resumes.WithLabelValues(x.Label(), resumeDone).Inc()
	return nil
}

// ownError returns the error event with which a healthy server ended a stream that is not resumed,
// or "". The error concerns the request, so the client gets it as it would without the gate.
func (s *resumable) ownError() string {
	x := s.x
	if x.Result.Fault == nil ||
		errors.Is(s.end, io.EOF) ||
		x.Result.Fault.Event == "" ||
		s.g.sideChannel(x.by, s.sent).Health(s.x.out.Context()) != http.StatusOK {
		return ""
	}
	return x.Result.Fault.Event
}

// reconnect makes the next server's response the stream's source.
func (s *resumable) reconnect(lost error) error {
	g := s.g
	x := s.x
	nextStep := errors.Is(lost, splice.ErrNextStep) // no server has failed
	if !nextStep && !s.countLoss(lost) {
		if x.Result.Fault != nil {
			return errors.New("the request has failed too often")
		}
		x.Result.GaveUp = true
		return errors.New(reasonTooManyLosses + lost.Error())
	}
	s.events.StartKeepAlives(s.keepAlive)
	_ = s.events.Source().Close() // it has failed
	from := x.served
	cut := x.Cause() != nil
	x.End()
	s.probe = nil
	x.pause = x.Config.Cooldown / 2
	if !nextStep {
		x.Result.Retries++
		if err := g.hold(s.x.out.Context(), x, x.at, &protocol.Failure{Reason: lost.Error()}); err != nil {
			return err
		}
	}
	res, err := g.reach(x, x.out) //nolint:bodyclose // see Stream.Close
	if err != nil {
		return err
	}
	s.events.SetSource(res)
	if !cut && !nextStep {
		from.Failed(nil, true)
	}
	return nil
}

// countInput returns the next server's response to the CountRequest, or nil. The client has all of
// the output, so a failure costs it only the count.
func (s *resumable) countInput(lost error) []byte {
	var response []byte
	err := s.reconnect(lost)
	if err == nil {
		response, err = io.ReadAll(io.LimitReader(s.events.Source(), s.g.cfg.Limits.KeptBody))
	}
	if err != nil {
		s.g.cfg.Log.Debug("cannot count the input tokens of a completed stream", "group", s.x.Group, "error", err)
	}
	return response
}

// countLoss records how the current server's stream has ended, and reports whether another server
// may get the request.
func (s *resumable) countLoss(lost error) bool {
	cause := cmp.Or(s.x.Cause(), errStreamLost)
	x := s.x
	if x.Result.Fault != nil {
		cause, lost = errStreamFault, nil
	}
	s.g.noteFailure(x, x.at, cause.Error(), true)
	return errors.Is(lost, exchange.ErrMoved) ||
		errors.Is(cause, exchange.ErrMoved) ||
		s.g.recordLoss(x, lost, s.stream.Fresh())
}

// prepare gives req the body with which the server at t resumes the stream.
func (s *resumable) prepare(t target, req *http.Request) *protocol.Failure {
	if s.stream.Uncounted() {
		s.ask(s.g.sideChannel(t, req).Poster(req.Context()), s.stream.CountOutput)
		s.replaceBody(req, s.request.CountRequest())
		return nil
	}
	refuse := func(reason string) *protocol.Failure {
		s.x.Result.NotResumed = reason
		return &protocol.Failure{Status: http.StatusBadGateway, Final: true, Reason: reason}
	}
	model := s.g.cfg.Cluster.Model(s.x.Group, t.name(s.g.cfg.Node))
	sameModel := !s.stream.Delivered() || unknownModel(s.model) || s.model == model
	if !sameModel && unknownModel(model) { // a failed primary keeps its lease until it is fenced
		return protocol.UnavailableIf(true, "the next primary's model server is not ready")
	}
	if !sameModel && !s.stream.Restartable() {
		return refuse("the next primary has another model version")
	}
	if fields := s.stream.ProbeFields(); fields != "" && s.stream.Delivered() {
		support, err := s.g.probePrefill(s.x, t, req, fields, recentPrefill).wait(req.Context())
		if err != nil {
			return protocol.UnavailableIf(true, "cannot verify that the next primary continues responses: "+err.Error())
		}
		s.stream.SetSupport(support)
	}
	body, err := s.next(sameModel, s.g.sideChannel(t, req).Poster(req.Context()))
	if o, permanent := errors.AsType[*dialect.Obstacle](err); permanent {
		s.x.Result.Unprotected = cmp.Or(s.x.Result.Unprotected, o)
		return refuse(err.Error())
	}
	if err != nil {
		return protocol.UnavailableIf(true, err.Error())
	}
	if path := s.stream.Path(); path != "" {
		req.URL = &url.URL{Scheme: req.URL.Scheme, Host: req.URL.Host, Path: path}
	}
	if s.stream.Restarted() {
		s.x.Result.Restarted = true
		s.model = model
	}
	s.replaceBody(req, body)
	return nil
}

// next returns the next server's request.
func (s *resumable) next(sameModel bool, post prefill.Post) (body []byte, err error) {
	s.ask(post, func(post prefill.Post) {
		if sameModel {
			body, err = s.stream.Next(post)
		} else {
			body = s.stream.Restart()
		}
	})
	return body, err
}

// ask runs a change of the stream that needs a server's help. Keep-alives continue during its
// requests.
func (s *resumable) ask(post prefill.Post, change func(prefill.Post)) {
	s.mu.Lock()
	defer s.mu.Unlock()
	change(func(path string, body []byte) (int, []byte, error) {
		s.mu.Unlock()
		defer s.mu.Lock()
		return post(path, body)
	})
}

// replaceBody sends body in place of the client's, and counts it against the gate's buffer in place
// of the previous one.
func (s *resumable) replaceBody(req *http.Request, body []byte) {
	s.x.Copies.Add(len(body) - s.continuation)
	s.continuation = len(body)
	req.ContentLength = int64(len(body))
	req.TransferEncoding = nil
	req.Trailer = nil
	req.GetBody = func() (io.ReadCloser, error) { return io.NopCloser(bytes.NewReader(body)), nil }
	req.Body, _ = req.GetBody() // it never fails
}

// failed ends a stream for which resumption was tried.
func (s *resumable) failed(err error) error {
	if s.x.out.Context().Err() == nil && s.x.Result.NotResumed == "" {
		s.g.metrics.resumes.WithLabelValues(s.x.Label(), resumeFailed).Inc()
	}
	return &protocol.Failure{Reason: err.Error()} // without the cause, which may be io.EOF
}

// Close releases the stream's memory.
func (s *resumable) Close() {
	s.setActive(false)
	s.g.cfg.Kept.Add(-s.kept)
	s.kept = 0
}
