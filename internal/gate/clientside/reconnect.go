// SPDX-License-Identifier: Apache-2.0

package clientside

import (
	"bytes"
	"cmp"
	"errors"
	"io"
	"net/http"
	"net/url"

	"github.com/hastate/hastate/internal/engine/prefill"
	"github.com/hastate/hastate/internal/gate/dialect"
	"github.com/hastate/hastate/internal/gate/exchange"
	"github.com/hastate/hastate/internal/gate/protocol"
	"github.com/hastate/hastate/internal/gate/routing"
	"github.com/hastate/hastate/internal/gate/splice"
	"github.com/hastate/hastate/internal/gate/upstream"
)

// The results of a stream that has lost its server, as metric labels.
const (
	resumeDone    = "resumed"
	resumeRefused = "refused"
	resumeFailed  = "failed"
)

// reasonTooManyLosses precedes the last failure of a stream that has used up its retries.
const reasonTooManyLosses = "too many model servers failed while serving this request: "

// ServerEnded handles the end of the current server's stream, whether that is complete or broken.
// readErr is the error that ended it, which is io.EOF at a clean end. rest is its incomplete event.
//
// It returns nil if another server continues the response, io.EOF if the response is complete, and
// any other error if the response has failed.
func (r *resumable) ServerEnded(readErr error, rest []byte) error {
	if r.finalErr != nil {
		return r.finalErr
	}
	r.finalErr = r.switchServer(readErr, rest)
	if r.finalErr == nil {
		return nil
	}

	// The response ends here. Usually nothing is left to send: the event is empty unless the
	// server has reported an error that the client must see.
	event := r.serverErrorEvent()
	r.sendEvents(func() []byte { return []byte(event) })
	return r.finalErr
}

// switchServer completes the response after the current server's stream has ended, or finds the
// next server for it. Its parameters and its result are those of ServerEnded.
func (r *resumable) switchServer(readErr error, rest []byte) error {
	call := r.call
	r.setActive(false)
	if err := call.out.Context().Err(); err != nil {
		return err
	}

	// Send the client what is left of this server's output. It may complete the response.
	var whole bool
	r.sendEvents(func() (events []byte) {
		cleanEnd := errors.Is(readErr, io.EOF)
		events, whole = r.splicer.End(rest, cleanEnd)
		return events
	})
	if whole {
		if r.splicer.Uncounted() {
			// The closing events report the usage, for which a server must count the input.
			counted := r.countInput(readErr)
			r.sendEvents(func() []byte { return []byte(r.splicer.Close(counted)) })
		}
		return io.EOF
	}

	// Give up if the output cannot be continued. If only the last server was unable to continue it,
	// go on, because the next one may be able to.
	obstacle := r.splicer.Obstacle()
	r.originContinues = obstacle == nil
	if obstacle != nil && obstacle.Cause != dialect.CauseServer {
		call.Result.NotResumed = r.splicer.Refusal(obstacle).Error()
		return &protocol.Failure{Reason: call.Result.NotResumed}
	}

	err := r.reconnect(readErr)
	if err != nil && r.contextFull {
		// The next server has refused because the output has filled its context. The response is
		// then complete, and a second pass has the splicer send its closing events.
		r.contextFull = false
		return r.switchServer(splice.ErrNextStep, nil)
	}
	if err != nil {
		return r.resumptionFailed(err)
	}
	r.setActive(true)
	interrupted := !errors.Is(readErr, splice.ErrNextStep)
	if interrupted {
		r.announceResumed()
	}
	return nil
}

// announceResumed counts a resumed stream. If a fallback target continues it, a comment tells the
// client, because the headers were sent long ago.
func (r *resumable) announceResumed() {
	fallback := r.call.servedBy.fallback
	if fallback != "" && r.call.Info.Dialect.Framing == dialect.SSE {
		comment := dialect.Comment(protocol.HeaderFallback + ": " + fallback)
		r.sendEvents(func() []byte { return []byte(comment) })
	}
	r.gate.metrics.resumes.Add(1, r.call.Label(), resumeDone)
}

// sendEvents sends the client the events that produce returns. produce runs with mu held.
func (r *resumable) sendEvents(produce func() []byte) {
	r.events.Send(func() []byte {
		r.mu.Lock()
		defer r.mu.Unlock()
		return produce()
	})
}

// serverErrorEvent returns the error event with which the server ended a stream that has failed. It
// returns "" if there is none, or if the server fails a health check. A healthy server's error
// concerns the request, so the client gets it as it would without the gate. One that the request has
// crashed may be healthy again by now.
func (r *resumable) serverErrorEvent() string {
	call := r.call
	fault := call.Result.Fault
	complete := errors.Is(r.finalErr, io.EOF)
	if complete || call.hasCrashedServer || fault == nil || fault.Event == "" || r.serverHealth() != http.StatusOK {
		return ""
	}
	return fault.Event
}

// serverHealth returns the status of a health check of the server that sent the latest response.
func (r *resumable) serverHealth() int {
	return r.gate.sideChannel(r.call.servedBy, r.sent).Health(r.call.out.Context())
}

// reconnect makes the next server's response the stream's source. readErr is the error that ended
// the last server's stream. If that is splice.ErrNextStep, no server has failed: the response has
// another part, which needs its own request.
func (r *resumable) reconnect(readErr error) error {
	call := r.call
	interrupted := !errors.Is(readErr, splice.ErrNextStep)
	if interrupted {
		if err := r.countLoss(readErr); err != nil {
			return err
		}
	}

	// End the last attempt, and keep the client's connection alive until the next one responds.
	r.events.StartKeepAlives(r.keepAlive)
	_ = r.events.Source().Close() // nothing more is read from it
	lastVisit := call.servedVisit
	canceledByEvent := call.Cause() != nil
	call.End()
	r.probe = nil
	call.startCooldown()

	// Find a server as for any retry. beforeSend calls prepare for the body of each attempt.
	if interrupted {
		call.Result.Retries++
		failure := &protocol.Failure{Reason: readErr.Error()}
		if err := r.gate.hold(call.out.Context(), call, call.target, failure); err != nil {
			return err
		}
	}
	res, err := r.gate.reachServer(call, call.out) //nolint:bodyclose // see Stream.Close
	if err != nil {
		return err
	}
	r.events.SetSource(res)

	// Add a stream that broke by itself to the error rate of the last server, if that is the local
	// one. call.Record will count only the server that sent the latest response.
	if interrupted && !canceledByEvent {
		const byServer = true
		lastVisit.Failed(nil, byServer)
	}
	return nil
}

// countLoss adds the interruption of the current server's stream to the request's history and its
// retry budget. It returns an error if no other server may get the request.
func (r *resumable) countLoss(readErr error) error {
	const started = true
	call := r.call
	cause := cmp.Or(call.Cause(), errStreamLost)
	connErr := readErr
	if call.Result.Fault != nil {
		// The server has reported the failure, so its connection is not at fault.
		cause = errStreamFault
		connErr = nil
	}
	r.gate.noteFailure(call, call.target, cause.Error(), started)

	// A move does not count against the retries.
	if errors.Is(connErr, exchange.ErrMoved) || errors.Is(cause, exchange.ErrMoved) {
		return nil
	}
	newOutput := r.splicer.Fresh()
	mayRetry := r.gate.recordLoss(call, connErr, newOutput)
	if mayRetry {
		return nil
	}
	call.Result.GaveUp = true
	if call.Result.Fault != nil {
		return errors.New("the request has failed too often")
	}
	return errors.New(reasonTooManyLosses + readErr.Error())
}

// countInput has a server count the input tokens of a stream whose output is complete. It returns
// that server's response, or nil after a failure, which costs the client only the count. reconnect
// sends the request, for which prepare supplies the body.
func (r *resumable) countInput(readErr error) []byte {
	cfg := r.gate.cfg
	var response []byte
	err := r.reconnect(readErr)
	if err == nil {
		response, err = io.ReadAll(io.LimitReader(r.events.Source(), cfg.Limits.KeptBody))
	}
	if err != nil {
		cfg.Log.Debug("cannot count the input tokens of a completed stream", "group", r.call.Group, "error", err)
	}
	return response
}

// prepare gives req the body with which the server at dest resumes the stream.
func (r *resumable) prepare(dest target, req *http.Request) *protocol.Failure {
	gate := r.gate
	call := r.call
	ctx := req.Context()

	// If the output is complete, the server only has to count tokens.
	if r.splicer.Uncounted() {
		r.changeWithServer(gate.sideChannel(dest, req).Poster(ctx), r.splicer.CountOutput)
		r.replaceBody(req, r.request.CountRequest())
		return nil
	}

	// Output that the client has needs the model version that generated it, if that is known.
	// Another version can only start over.
	model := call.modelAt(dest.name(gate.cfg.Node))
	needed := r.model
	if routing.UnknownModel(needed.Version) {
		needed.Version = model.Version
	}
	modelFits := !r.splicer.Delivered() || needed.Matches(model)
	if !modelFits && routing.UnknownModel(model.Version) && model.Version != needed.Version {
		// This may be a failed primary, which keeps its lease until it is fenced.
		return protocol.Unavailable("the next model server is not ready")
	}
	if !modelFits && !r.splicer.Restartable() {
		const reason = "the next model server has another model version, or other weights"
		if r.modelMayReturn() {
			return r.awaitServer(reason)
		}
		return r.refuse(reason)
	}

	// Find out what this server can continue. Without probe fields, that does not matter.
	if fields := r.splicer.ProbeFields(); fields != "" && r.splicer.Delivered() {
		// A server that has responded to a hedge may take no further requests by now.
		responded := call.prefetched != nil && r.nextProbe != nil
		subject := gate.probeSubject(call, dest, r.request, fields)
		if !responded || !r.nextProbe.Examines(subject) {
			r.nextProbe = gate.probes.Recent(subject, func() upstream.Channel { return gate.sideChannel(dest, req) })
		}
		support, err := r.nextProbe.Wait(ctx)
		if err != nil {
			return protocol.Unavailable("cannot verify that the next model server continues responses: " + err.Error())
		}
		r.splicer.SetSupport(support)

		// The servers of a pool may differ in what they continue.
		originIsBetter := r.originContinues && call.balancing != nil && dest.name(gate.cfg.Node) != r.origin
		if obstacle := r.splicer.Obstacle(); obstacle != nil && originIsBetter {
			return r.awaitServer(obstacle.Detail)
		}
	}

	// Build the request. An obstacle is permanent, and any other error is worth another attempt.
	body, err := r.nextBody(modelFits, r.promptChecker(dest, model.Version, req))
	if obstacle, permanent := errors.AsType[*dialect.Obstacle](err); permanent {
		call.Result.Unprotected = cmp.Or(call.Result.Unprotected, obstacle)
		return r.refuse(err.Error())
	}
	if err != nil {
		return protocol.Unavailable(err.Error())
	}
	if path := r.splicer.Path(); path != "" { // the continuation uses another endpoint
		req.URL = &url.URL{Scheme: req.URL.Scheme, Host: req.URL.Host, Path: path}
	}
	if r.splicer.Restarted() {
		call.Result.Restarted = true
		r.mu.Lock()
		r.model = model
		r.mu.Unlock()
	}
	r.replaceBody(req, body)
	return nil
}

// refuse records why the stream cannot be resumed, and returns the final failure.
func (r *resumable) refuse(reason string) *protocol.Failure {
	r.call.Result.NotResumed = reason
	return &protocol.Failure{Status: http.StatusBadGateway, Final: true, Reason: reason}
}

// nextBody returns the body of the next server's request. It continues the output if that server's
// model fits, and otherwise starts over. post reaches that server.
func (r *resumable) nextBody(modelFits bool, post prefill.Post) (body []byte, err error) {
	r.changeWithServer(post, func(post prefill.Post) {
		if modelFits {
			body, err = r.splicer.Next(post)
		} else {
			body = r.splicer.Restart()
		}
	})
	return body, err
}

// changeWithServer runs a change of the splicer that may send requests to a server with post. It
// holds mu except during those requests, so that keep-alives continue meanwhile.
func (r *resumable) changeWithServer(post prefill.Post, change func(prefill.Post)) {
	postUnlocked := func(path string, body []byte) (int, []byte, error) {
		r.mu.Unlock()
		defer r.mu.Lock()
		return post(path, body)
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	change(postUnlocked)
}

// replaceBody makes req send body in place of the client's. The body counts against the gate's
// buffer, in place of the previous continuation.
func (r *resumable) replaceBody(req *http.Request, body []byte) {
	r.call.Copies.Add(len(body) - r.continuationSize)
	r.continuationSize = len(body)

	req.ContentLength = int64(len(body))
	req.TransferEncoding = nil
	req.Trailer = nil
	req.GetBody = func() (io.ReadCloser, error) { return io.NopCloser(bytes.NewReader(body)), nil }
	req.Body, _ = req.GetBody() // it never fails
}

// continuationRefused returns the failure for a response that should have continued the stream, but
// is not a stream. It consumes the body.
func (r *resumable) continuationRefused(res *http.Response) *protocol.Failure {
	status := res.StatusCode
	reason := statusWithReason(res)
	r.mu.Lock()
	r.contextFull = status == http.StatusBadRequest && r.splicer.EndsIfFull(reason)
	r.mu.Unlock()

	failure := &protocol.Failure{
		Status: http.StatusBadGateway,
		Reason: "the next model server responded with " + reason,
	}
	switch {
	case status == http.StatusServiceUnavailable || status == http.StatusTooManyRequests:
		// The server is busy, and has not started the request.
	case status >= http.StatusInternalServerError:
		failure.Started = true // it counts as a lost attempt
	default:
		failure.Final = true // the request itself was refused, so a retry would not help
	}
	return failure
}

// resumptionFailed returns the error that ends a stream for which resumption was tried. It counts
// the failure, unless the client has left or call.Record will count the stream as refused.
func (r *resumable) resumptionFailed(err error) error {
	call := r.call
	if call.out.Context().Err() == nil && call.Result.NotResumed == "" {
		r.gate.metrics.resumes.Add(1, call.Label(), resumeFailed)
	}
	// The failure does not wrap err, which may be io.EOF and would then look like a clean end.
	return &protocol.Failure{Reason: err.Error()}
}
