// SPDX-License-Identifier: Apache-2.0

package serverside

import (
	"bufio"
	"net/http"
	"regexp"
	"sync"

	"github.com/hastate/hastate/internal/engine/kinds"
	"github.com/hastate/hastate/internal/gate/exchange"
	"github.com/hastate/hastate/internal/gate/protocol"
	"github.com/hastate/hastate/internal/gate/upstream"
)

// Tally counts the attempts that an instance got as the primary or in a pool.
type Tally struct {
	Requests uint64
	// Failed counts those with a 5xx or its gRPC equivalent, and those that the server broke off. A
	// client that leaves and a lease that ends cause no failure.
	Failed uint64
}

// tally is a Tally since a log index: that of a step of a rollout, or that of the newest grant.
type tally struct {
	// mu guards the fields below.
	mu    sync.Mutex
	since uint64
	Tally
}

// restartAt restarts the count if index is newer than its start. The caller holds mu.
func (t *tally) restartAt(index uint64) {
	if index > t.since {
		t.since = index
		t.Tally = Tally{}
	}
}

// Tally returns the count since a log index. A newer index restarts the count, and an older one
// gets zero.
func (s *Server) Tally(since uint64) Tally {
	s.tally.mu.Lock()
	defer s.tally.mu.Unlock()
	s.tally.restartAt(since)
	if since < s.tally.since {
		return Tally{}
	}
	return s.tally.Tally
}

// attemptResult is how an attempt counts in the error rate.
type attemptResult struct {
	failed bool
	// conclusive is set if the attempt shows whether the server works. A client's error and load
	// shedding do not.
	conclusive bool
}

// count adds the attempt to the server's tally, and a conclusive one to what the health checks see.
// Only its first result counts.
func (v *Visit) count(result attemptResult) {
	if v.counted.Swap(true) {
		return
	}
	balanced := v.placement != nil
	epoch := v.attempt.Epoch
	if balanced { // it has no epoch, but at the primary it counts for the current lease
		epoch = v.server.leaseEpoch()
	}
	isRequestsFault := result.failed && v.failedElsewhere
	if result.conclusive && !isRequestsFault && !v.request.Info.SkipsEngine {
		v.noteResult(result.failed)
	}
	if !balanced && epoch == 0 {
		return // the server was asked as a standby
	}

	tally := &v.server.tally
	tally.mu.Lock()
	defer tally.mu.Unlock()
	tally.restartAt(epoch)
	tally.Requests++
	if result.failed {
		tally.Failed++
	}
}

// noteResult records whether the server has worked, for its health checks.
func (v *Visit) noteResult(failed bool) {
	answers := &v.server.badAnswers
	request := answeredRequest{
		Identity:  v.request.Sample.Identity(),
		asked:     v.attempt.Began(),
		inference: v.request.Info.NeedsEngine,
		isJudged:  v.request.Info.Generates || v.failed.Load(),
		model:     v.request.Info.ModelName,
	}
	if failed {
		hasQueue := kinds.Of(v.server.Kind).Capacity.LoadPath != ""
		answers.addError(request, hasQueue)
		v.noteFailure(notHung)
	} else {
		request.inference = request.inference && !v.server.suspectsAnother(request.model)
		answers.addSuccess(request)
	}
}

// Failed records an attempt that got no usable response, or whose response broke off. byServer says
// whether the server is at fault, and failure may then be nil. v may be nil.
func (v *Visit) Failed(failure *protocol.Failure, byServer bool) {
	if v == nil {
		return
	}
	switch {
	case byServer:
		v.count(attemptResult{failed: true, conclusive: true})
	case !failure.Started:
		v.crash.counts = false // a request that the server never saw cannot have crashed it
	}
}

// Discarded records a server error that the client does not get, because another server is tried.
// v may be nil.
func (v *Visit) Discarded(res *http.Response) {
	if v == nil || v.badInput {
		return
	}
	shedding := res.StatusCode == http.StatusServiceUnavailable
	v.count(attemptResult{failed: true, conclusive: !shedding})
}

// Record counts the server's response in its error rate, once the request has ended. It follows
// End. v may be nil.
func (v *Visit) Record(outcome exchange.Outcome) {
	if v == nil {
		return
	}
	request := v.request
	status := request.Result.Status

	// Skip a request that has no response, or that its client or an event has ended.
	if status == 0 || request.Slow.Load() || request.Owner.Cause() != nil || request.Body.Broken() {
		return
	}
	// Gates send a health check after each 5xx, which would halve the error rate.
	if upstream.IsHealthCheck(request.Info.ServerPath) {
		return
	}
	// A 5xx that the request has caused counts like a 4xx.
	if v.badInput && status >= http.StatusInternalServerError {
		v.count(attemptResult{failed: false, conclusive: false})
		return
	}

	failed := outcome.Broken() || status >= http.StatusInternalServerError || isGRPCServerError(outcome.Header)
	if !failed && request.Info.SkipsEngine {
		return // this success proves nothing: a server can count tokens while all inference fails
	}

	// A client's error says nothing about the server. Nor does a 503 while it has other requests,
	// which is load shedding.
	code := request.Code(status, outcome.Header)
	clientError := code/100 == 4
	others := v.server.Count()
	shedding := code == http.StatusServiceUnavailable && others.Leased+others.Balanced > 0
	v.count(attemptResult{failed: failed, conclusive: !clientError && !shedding})
}

// isGRPCServerError reports whether a response has the gRPC equivalent of a 5xx.
func isGRPCServerError(header http.Header) bool {
	switch exchange.GRPCStatus(header) {
	case "2", // UNKNOWN, which most servers use for an exception
		"13", // INTERNAL
		"14", // UNAVAILABLE
		"15": // DATA_LOSS
		return true
	}
	return false
}

// inputError matches the errors that llama.cpp and Ollama report with status 500 although the
// request is at fault.
var inputError = regexp.MustCompile(
	`is too large to process|exceeds the context length|\[json\.exception\.|Jinja Exception|` +
		`Failed to (parse (messages|tool)|load image)|(image|audio) input is not supported|` +
		`"prompt\\" (must|elements)|` +
		`'\w+' is required|` +
		`invalid JSON schema|invalid format: |must be of type |image: unknown format|required for image input`,
)

// isBadInput reports whether a response is a 5xx that the request has caused, and so says nothing
// about the server.
func isBadInput(res *http.Response) bool {
	const maxError = 64 << 10 // some quote the request
	if res.StatusCode == http.StatusNotImplemented {
		return true
	}
	if res.StatusCode != http.StatusInternalServerError || res.ContentLength <= 0 || res.ContentLength > maxError {
		return false
	}

	// Peek at the body, so that the client still gets it.
	buffered := bufio.NewReaderSize(res.Body, int(res.ContentLength))
	text, err := buffered.Peek(int(res.ContentLength))
	exchange.SetReader(res, buffered)
	return err == nil && inputError.Match(text)
}
