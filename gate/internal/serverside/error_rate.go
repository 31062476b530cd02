// SPDX-License-Identifier: Apache-2.0

package serverside

import (
	"bufio"
	"bytes"
	"net/http"
	"regexp"
	"slices"
	"sync"

	"github.com/hastate/hastate/gate/internal/attempts"
	"github.com/hastate/hastate/gate/internal/exchange"
	"github.com/hastate/hastate/gate/internal/protocol"
)

// Tally counts the attempts that an instance got as the primary or in a pool. Failed are those with
// a 5xx or its gRPC equivalent, and those that the server broke off. A client that leaves and a
// lease that ends cause no failure.
type Tally struct{ Requests, Failed uint64 }

// tally is a Tally since a log index: that of a step of a rollout, or that of the newest grant.
type tally struct {
	mu    sync.Mutex
	since uint64
	Tally
}

// begin restarts the count at a newer index. It reports false for an older one. It needs mu.
func (t *tally) begin(since uint64) bool {
	if since > t.since {
		t.since = since
		t.Tally = Tally{}
	}
	return since == t.since
}

// Tally returns the count since a log index. A newer index restarts the count, and an older one
// gets zero.
func (b *Server) Tally(since uint64) Tally {
	b.tally.mu.Lock()
	defer b.tally.mu.Unlock()
	if !b.tally.begin(since) {
		return Tally{}
	}
	return b.tally.Tally
}

// count adds the attempt to the tally. If conclusive is set, it also shows whether the server
// works.
func (v *Visit) count(failed, conclusive bool) {
	epoch := v.attempt.Epoch
	if v.placement == nil && epoch == 0 {
		return // it was asked as a standby
	}
	if own, primary := v.b.Lease(); primary && v.placement != nil {
		epoch = own
	}
	if epoch != 0 && conclusive {
		v.x.Sample.Record(epoch, failed)
	}
	t := &v.b.tally
	t.mu.Lock()
	defer t.mu.Unlock()
	t.begin(epoch)
	t.Requests++
	if failed {
		t.Failed++
	}
}

// Failed records an attempt that got no usable response, or whose response broke off. v may be nil.
func (v *Visit) Failed(f *protocol.Failure, byServer bool) {
	if v != nil && byServer {
		v.count(true, true)
	} else if v != nil && !f.Started {
		v.aloneSince = 0
	}
}

// Discarded records a server error that the client does not get, because another server is tried. v
// may be nil.
func (v *Visit) Discarded(res *http.Response) {
	if v != nil && !v.badInput {
		v.measure(res)
		// Load shedding does not show that the server is broken.
		v.count(true, res.StatusCode != http.StatusServiceUnavailable)
	}
}

// Ending tells the crash guard how a request ends whose last visit is v. It precedes End, which
// lets the next request in. v may be nil.
func (v *Visit) Ending(o exchange.Outcome) {
	if v == nil {
		return
	}
	status := v.x.Result.Status
	if o.Waiting && !v.x.Slow.Load() && (!o.Complete || status == 0 || status >= http.StatusInternalServerError) {
		v.Lost()
	} else if o.Complete && status/100 == 2 {
		v.clearCrashes()
	}
}

// Record counts the response that v has given a request. It follows End. v may be nil.
func (v *Visit) Record(o exchange.Outcome) {
	if v == nil {
		return
	}
	status := v.x.Result.Status
	x := v.x
	switch path := x.Info.ServerPath; {
	case status == 0 || x.Slow.Load() || x.Owner.Cause() != nil || x.Body.Broken():
	case path == "/health_generate" || path == "/health":
		// Gates send these after each 5xx, which would halve the error rate.
	case v.badInput && status >= http.StatusInternalServerError:
		v.count(false, false) // like a 4xx
	default:
		// In gRPC: UNKNOWN, which most servers use for an exception, INTERNAL, UNAVAILABLE and
		// DATA_LOSS.
		failed := o.Broken() ||
			status >= http.StatusInternalServerError ||
			slices.Contains([]string{"2", "13", "14", "15"}, exchange.GRPCStatus(o.Header))
		code := x.Code(status, o.Header)
		others := v.b.Count()
		shedding := code == http.StatusServiceUnavailable && others.Leased+others.Balanced > 0
		if failed || !x.Info.SkipsEngine { // a server that fails all inference still counts tokens
			v.count(failed, code/100 != 4 && !shedding)
		}
	}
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
	if res.StatusCode != http.StatusInternalServerError || res.ContentLength <= 0 || res.ContentLength > maxError {
		return res.StatusCode == http.StatusNotImplemented
	}
	whole := bufio.NewReaderSize(res.Body, int(res.ContentLength))
	text, err := whole.Peek(int(res.ContentLength))
	exchange.SetReader(res, whole)
	return err == nil && inputError.Match(text)
}

// Pulse returns a count that grows with the engine's output, and whether a request waits for more
// of it.
func (b *Server) Pulse() (parts uint64, busy bool) {
	busy = slices.ContainsFunc(b.g.cfg.Attempts.At(b.key()), func(a *exchange.Attempt) bool {
		return a.Kind() != attempts.Unleased && a.Request.Info.RunsModel
	})
	return b.parts.Load(), busy || b.warming.Busy() // a canary that waits behind warming is no failure
}

var (
	// withoutEngine begin the keep-alives and errors that a server sends even while its engine
	// hangs.
	withoutEngine = [][]byte{
		[]byte(":"), []byte("event: ping"), []byte("event: error"), []byte(`data: {"error`), []byte("data: [DONE]"),
		[]byte(`{"error`),
	}
	// loaded ends Ollama's response to a request without a prompt, which clients send to keep the
	// model in memory.
	loaded = []byte(`"done_reason":"load"`)
)

// noteProgress counts a part of a response, unless a hung engine could have sent it.
func (b *Server) noteProgress(part []byte) {
	const end = 64
	if len(part) == 0 || bytes.Contains(part[max(len(part)-end, 0):], loaded) {
		return
	}
	for _, l := range withoutEngine {
		if bytes.HasPrefix(part, l) {
			return
		}
	}
	b.parts.Add(1)
}
