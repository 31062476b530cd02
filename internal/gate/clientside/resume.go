// SPDX-License-Identifier: Apache-2.0

package clientside

import (
	"errors"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hastate/hastate/gate/resume"
	"github.com/hastate/hastate/internal/engine/prefill"
	"github.com/hastate/hastate/internal/gate/attempts"
	"github.com/hastate/hastate/internal/gate/buffer"
	"github.com/hastate/hastate/internal/gate/clientside/capability"
	"github.com/hastate/hastate/internal/gate/dialect"
	"github.com/hastate/hastate/internal/gate/exchange"
	"github.com/hastate/hastate/internal/gate/protocol"
	"github.com/hastate/hastate/internal/gate/routing"
	"github.com/hastate/hastate/internal/gate/splice"
	"github.com/hastate/hastate/internal/gate/stream"
	"github.com/hastate/hastate/internal/gate/upstream"
)

// maxMoveWait is how long keep-alives cover the silence of a stream's next server, which must read the
// prompt again. It may hang too.
const maxMoveWait = 30 * time.Second

// The reasons why a request would not survive the loss of its server, besides those of its stream.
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

// resumable is a streamed response that can continue at another server. It implements
// stream.Resumer. This file has what it does while a server sends events, and reconnect.go what it
// does when that server's stream ends.
type resumable struct {
	gate *Gate
	call *call
	// request is the client's request, parsed.
	request *dialect.Request
	// events is the pipeline between the current server and the client.
	events *stream.Stream
	// sent is the current server's request.
	sent *http.Request
	// finalErr is nil while the response goes on. Then it is io.EOF if the response is complete,
	// and otherwise the reason why no server can continue it.
	finalErr error
	// contextFull is set if the latest server has refused to continue because the output has filled
	// its context.
	contextFull bool
	// kept is this stream's part of exchange.Config.Kept.
	kept int64
	// continuationSize is the size of the last request that resumed the stream.
	continuationSize int
	// promptChecks is empty unless the stream is between two servers.
	promptChecks promptChecks
	// nextProbe is the probe on which the last continuation was built, or nil.
	nextProbe *capability.Probe
	// originContinues is set if the server at origin could continue the output when that was last lost.
	originContinues bool
	// awaitsServer is set while the servers that work cannot continue the stream.
	awaitsServer bool
	// unprotected is set while the loss of the server would end the stream.
	unprotected atomic.Bool

	// mu guards the fields below. Besides the goroutine that reads the stream, two others use them:
	// a planned move while active is set, and the timer that calls keepAlive at any time. While
	// active is not set, only the reading goroutine changes the output, so it may read that without
	// mu.
	mu sync.Mutex
	// active is set while events of the current server may reach the client.
	active bool
	// withheld is set if the server has sent an event since the client last got anything.
	withheld bool
	// moving is set from the loss of a server until the next one has output for the client.
	moving bool
	// splicer records the client's output, and joins the next server's stream to it.
	splicer *splice.Stream
	// model identifies the model that generated the client's output.
	model routing.Served
	// origin is the node of the latest server that has had the stream. It is empty in a hedge.
	origin string
	// otherProbes has the probes of other servers for mayStreamCall, by node.
	otherProbes map[string]*capability.Probe
	// probe is the pending check of what the current server can continue, or nil.
	probe *capability.Probe
	// conversionChannel is nil unless a check of the request's conversion to chat has yet to follow
	// the probe. It returns a channel to the current server.
	conversionChannel func() upstream.Channel
}

// parseAhead parses a long request in the background while its server reads the prompt, so that the
// first event does not wait for that. It does nothing if the request was parsed before.
func (g *Gate) parseAhead(call *call) {
	if call.parsed != nil || call.isHedge() {
		return
	}
	mayResume := call.resendAllowed && call.Info.Streams
	if !mayResume || call.Length <= buffer.SmallBody {
		return
	}

	body, _ := call.Body.Whole(call.Length) // Streams is set only for a whole body
	call.parsed = sync.OnceValue(func() *dialect.Request { return call.Info.Dialect.Parse(body).Scanned() })
	g.background.Go(func() {
		// A panic is repeated when the request's goroutine calls parsed, and is handled there.
		defer func() { _ = recover() }()
		call.parsed()
	})
}

// streamOf returns the resumable stream that a response starts or continues, or nil. It returns a
// failure if the response should have continued a stream, but does not.
func (g *Gate) streamOf(call *call, dest target, res *http.Response) (*resumable, *protocol.Failure) {
	isStream := res.StatusCode == http.StatusOK && call.isEventStream(res)

	if current := call.stream; current != nil {
		if !isStream {
			return nil, current.continuationRefused(res)
		}
		current.setPromptChecks(promptChecks{})
		current.attach(dest, res)
		return current, nil
	}

	if !isStream || !call.resendAllowed {
		return nil, nil
	}
	body, whole := call.Body.Whole(call.Length)
	if !whole {
		call.Result.Unprotected = bodyNotKept
		call.Result.NotResumed = bodyNotKept.Detail
		return nil, nil
	}
	started := g.newResumable(call, body)
	started.attach(dest, res)
	return started, nil
}

// newResumable returns the stream for a request with that body.
func (g *Gate) newResumable(call *call, body []byte) *resumable {
	if call.parsed == nil {
		call.parsed = func() *dialect.Request { return call.Info.Dialect.Parse(body) }
	}
	request := call.parsed()
	r := &resumable{gate: g, call: call, request: request}
	r.splicer = splice.New(request, splice.Policy{
		ReplayOnly: call.Resume == resume.Same,
		Trust:      call.Resume == resume.Any,
		Hold:       call.Resume == resume.Always,
		StreamText: g.cfg.StreamText,
		VLLM:       g.cfg.Cluster.Kind(call.Group).Name == "vllm",

		MayStreamCall: r.mayStreamCall,
	})
	return r
}

// attach makes the server that has sent res the current one. If the client has no output yet, it
// also starts to find out what that server can continue.
func (r *resumable) attach(dest target, res *http.Response) {
	gate := r.gate
	call := r.call
	req := res.Request
	r.sent = req
	r.origin = dest.name(gate.cfg.Node)
	r.awaitsServer = false
	call.Result.Fault = nil
	if r.splicer.Delivered() {
		return // prepare has checked this server
	}

	// The output begins at this server. Find out what it can continue, in the background.
	r.model = call.modelAt(r.origin)
	r.splicer.SetSupport(prefill.Support{})
	fields := r.splicer.ProbeFields()
	if fields == "" {
		return // the result would not matter for this request
	}
	subject := gate.probeSubject(call, dest, r.request, fields)
	r.probe = gate.probes.Forecast(subject, func() upstream.Channel { return gate.sideChannel(dest, req) })

	// Use the result of an expired probe meanwhile, so that text does not wait for the renewal.
	// That result is not enough for a request that must be converted to chat.
	needsConversion := r.request.Conversion(r.probe.Previous) != ""
	if !needsConversion {
		r.splicer.SetSupport(r.probe.Previous)
	}

	// In this mode, a check of the request's conversion follows the probe. The probe may be cached
	// and finished, so poll it now: the check then runs while the server reads the prompt.
	if call.Resume == resume.Always {
		r.conversionChannel = func() upstream.Channel { return gate.sideChannel(dest, req) }
		r.pollProbe()
	}
}

// pollProbe passes the result of r.probe to the splicer, if that has finished. If the request's
// conversion to chat must be checked first, that check becomes r.probe, and its result is passed
// instead. It does not block.
func (r *resumable) pollProbe() {
	for r.probe != nil && r.probe.Finished() {
		finished := r.probe
		r.probe = nil
		if r.conversionChannel != nil {
			r.probe = r.gate.probes.CheckConversion(finished, r.conversionChannel, r.request)
			r.conversionChannel = nil
		}
		if r.probe == nil { // no further check is needed
			r.splicer.SetSupport(finished.Support())
		}
	}
}

// Resume connects a request's resumable stream to the pipeline of its events, so that the response
// outlives its server. It reports false if the request has no such stream.
func Resume(request *exchange.Exchange, events *stream.Stream) bool {
	call := callOf(request)
	if call == nil || call.stream == nil {
		return false
	}
	resumer := call.stream
	resumer.events = events
	events.Resumer = resumer
	resumer.setActive(true)

	// In this mode output may be held back, so the client could see nothing for a long time.
	if call.Resume == resume.Always {
		events.StartKeepAlives(resumer.keepAlive)
	}
	return true
}

// prefilled returns the number of input tokens that an earlier server has generated. r may be nil.
func (r *resumable) prefilled() int {
	if r == nil {
		return 0
	}
	return r.splicer.Prefilled()
}

// plannedRecovery returns what the stream can do if it leaves a healthy server. The caller holds mu.
func (r *resumable) plannedRecovery(event exchange.Event) attempts.Recovery {
	if !r.active {
		return attempts.None
	}
	r.pollProbe()

	switch {
	case !r.hasSuccessor(event) || !r.splicer.MovableSoon():
		return attempts.None
	case !r.splicer.Movable():
		return attempts.ResumeSoon
	case r.splicer.AtRisk():
		return attempts.ResumeAtRisk
	default:
		return attempts.Resume
	}
}

// keepAlive returns events for a client that has waited for a while. If a probe has meanwhile shown
// that the held output can be continued, that is the output. Otherwise it is a sign of life, but only
// if the gate causes the silence. The client's timeout must work for a server that is silent itself.
func (r *resumable) keepAlive() string {
	r.mu.Lock()
	defer r.mu.Unlock()

	// A hedge continues from what the client had when that began.
	r.call.mu.Lock()
	racing := r.call.racing()
	latest := r.call
	if racing {
		latest = r.call.hedge.call
	}
	r.call.mu.Unlock()

	gateIsSilent := r.withheld || r.moving
	r.withheld = false
	if r.active && !racing {
		r.pollProbe()
		if events := r.splicer.Unblocked(); events != "" || !gateIsSilent {
			return events
		}
	}
	if latest.hasWaited(maxMoveWait) {
		return ""
	}
	return r.splicer.KeepAlive()
}

// hasWaited reports whether the call's server has been silent for so long.
func (c *call) hasWaited(limit time.Duration) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.attempt != nil && c.attempt.Active() && c.attempt.Waited(time.Now(), limit)
}

func (r *resumable) setActive(active bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.active = active
	r.moving = r.moving || !active
}

// Moved reports whether the stream is leaving its server.
func (r *resumable) Moved() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return !r.active
}

// PassThrough gives up resumption, and returns the held events.
func (r *resumable) PassThrough() ([]byte, error) {
	return r.advance(r.splicer.PassThrough)
}

// Receive returns the client's events for one event of the server. An error ends that server's
// stream.
func (r *resumable) Receive(event []byte) ([]byte, error) {
	return r.advance(func() ([]byte, error) { return r.splicer.Receive(event) })
}

// advance runs a change of the splicer and returns its events for the client. It then records the
// stream's memory, and whether it could survive the loss of its server.
func (r *resumable) advance(change func() ([]byte, error)) ([]byte, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if !r.active {
		// The stream is moving, and the change could make it impossible to continue.
		return nil, exchange.ErrMoved
	}
	r.pollProbe()

	events, err := change()
	r.withheld = len(events) == 0
	r.moving = r.moving && r.withheld
	fault, isFault := errors.AsType[*splice.FaultError](err)
	switch {
	case isFault:
		// The server has ended its stream with an error. Another server may continue.
		r.call.Result.Fault = fault
	case err != nil && !errors.Is(err, splice.ErrNextStep):
		// No server can continue.
		r.finalErr = r.resumptionFailed(err)
		err = r.finalErr
	}

	r.accountMemory(len(events))
	r.noteProtection()
	return events, err
}

// noteProtection records whether the stream would survive the loss of its server now, and why text
// is held back. The caller holds mu.
func (r *resumable) noteProtection() {
	result := &r.call.Result
	probing := r.probe != nil

	// What the server can continue is not known while it is being probed.
	obstacle := r.splicer.Obstacle()
	if probing && obstacle != nil && obstacle.Cause == dialect.CauseServer {
		obstacle = nil
	}

	// The result keeps the first reason of each kind.
	if !probing && result.Buffered == nil {
		result.Buffered = r.splicer.Buffered()
	}
	r.unprotected.Store(obstacle != nil)
	if result.Unprotected == nil {
		result.Unprotected = obstacle
	}
}

// accountMemory counts the stream's memory against the gate's buffer. outgoing is the size of the
// events that the splicer has just returned, which stay in memory until the client reads them. The
// caller holds mu.
func (r *resumable) accountMemory(outgoing int) {
	kept := int64(r.splicer.Kept() + r.events.Unread() + outgoing)
	growth := kept - r.kept
	if growth == 0 {
		return
	}
	r.kept = kept

	// Request bodies can fill the buffer to its last byte, so running streams have an eighth more.
	// One that grows beyond that gives up resumption, unless it is still small.
	cfg := r.gate.cfg
	limit := cfg.Limits.KeptBytes + cfg.Limits.KeptBytes/8
	total := cfg.Kept.Add(growth)
	if total > limit && growth > 0 && kept > buffer.FreeReservation {
		r.splicer.Release()
	}
}

// Close releases the stream's memory.
func (r *resumable) Close() {
	r.setActive(false)
	r.gate.cfg.Kept.Add(-r.kept)
	r.kept = 0
}
