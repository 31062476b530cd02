// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"bufio"
	"cmp"
	"io"
	"net/http"
	"regexp"
	"slices"
	"sync"
)

// Tally is what has become of the requests that an instance got as the primary or in a pool. An attempt that another
// followed counts, too. Failed are those that the server did not do: a status of 5xx or one of gRPC
// that means as much, and connections and answers that it broke off. What its client gave up, and what was
// cut because the lease was over, is none of its failures.
type Tally struct{ Requests, Failed uint64 }

// tally is a Tally since a log index: that of a step of a rollout, or that of the newest grant.
type tally struct {
	// mu guards all below.
	mu    sync.Mutex
	since uint64
	Tally
}

// begin counts anew from an index on, unless it does already. It reports false if that is over.
func (t *tally) begin(since uint64) bool {
	if since > t.since {
		t.since, t.Tally = since, Tally{}
	}
	return since == t.since
}

// Tally is what the instance of a group beside this node has done as the primary or in a pool since the entry since
// was seen here, or since it was granted the group if that came later. Whoever asks with a newer entry lets the
// counting begin anew; for an older one there is no answer.
func (g *Gate) Tally(group string, since uint64) Tally {
	b := g.local[group]
	if b == nil {
		return Tally{}
	}
	b.tally.mu.Lock()
	defer b.tally.mu.Unlock()
	if !b.tally.begin(since) {
		return Tally{}
	}
	return b.tally.Tally
}

// judge counts an attempt that the instance has seen.
func (t target) judge(s *sample, failed bool) {
	if t.balanced && t.local != nil {
		if epoch, primary := t.local.Lease(); primary {
			t.epoch = epoch
		}
	}
	if t.local == nil || t.epoch == 0 && !t.balanced {
		return // another gate counts it, or it was asked as a standby
	} else if t.epoch != 0 {
		s.record(t.epoch, failed)
	}
	c := &t.local.tally
	c.mu.Lock()
	defer c.mu.Unlock()
	c.begin(t.epoch)
	c.Requests++
	if failed {
		c.Failed++
	}
}

// judge counts an answer that has ended. broken: its client waited for the rest.
func (x *exchange) judge(w http.Header, broken bool) {
	if x.status == 0 || x.slow.Load() || x.wasCut() || x.body.broken() {
		return
	}
	if x.ServerPath == "/health_generate" || x.ServerPath == "/health" {
		return // gates send these after each 5xx, which would halve the error rate
	}
	if x.badInput.Load() && x.status >= http.StatusInternalServerError {
		x.by.judge(nil, false) // like a 4xx
		return
	}
	failed := broken || x.status >= http.StatusInternalServerError || badStatus(w)
	if x.SkipsEngine && !failed {
		return // a server that fails all inference still counts tokens
	}
	s, code := x.sample, x.outcome(x.status, w)
	// Neither a rejected request nor load shedding shows whether the server works.
	if code/100 == 4 || code == http.StatusServiceUnavailable && x.by.local != nil && x.by.local.count().Leased+x.by.local.count().Balanced > 0 {
		s = nil
	}
	x.by.judge(s, failed)
}

// inputError matches the errors that llama.cpp and Ollama report with status 500 although the request is at fault.
var inputError = regexp.MustCompile(`is too large to process|exceeds the context length|\[json\.exception\.|Jinja Exception|` +
	`Failed to (parse (messages|tool)|load image)|(image|audio) input is not supported|"prompt\\" (must|elements)|'\w+' is required|` +
	`invalid JSON schema|invalid format: |must be of type |image: unknown format|required for image input`)

// noteBadInput records whether the local server's response is a 5xx that the request has caused, and so
// says nothing about the server. The client gets the response unchanged.
func (x *exchange) noteBadInput(res *http.Response) {
	const maxError = 64 << 10 // some quote the request
	bad := res.StatusCode == http.StatusNotImplemented
	if res.StatusCode == http.StatusInternalServerError && res.ContentLength > 0 && res.ContentLength <= maxError {
		whole := bufio.NewReaderSize(res.Body, int(res.ContentLength))
		text, err := whole.Peek(int(res.ContentLength))
		bad = err == nil && inputError.Match(text)
		res.Body = struct {
			io.Reader
			io.Closer
		}{whole, res.Body}
	}
	x.badInput.Store(bad)
}

// wasCut reports whether this gate has ended the exchange.
func (x *exchange) wasCut() bool { return x.why() != nil }

// badStatus reports whether an answer of gRPC says that its server has failed: UNKNOWN, as most say for an
// exception, INTERNAL, UNAVAILABLE or DATA_LOSS.
func badStatus(h http.Header) bool {
	return slices.Contains([]string{"2", "13", "14", "15"}, grpcStatus(h))
}

// grpcStatus is the status in the headers or trailers of a response, empty if there is none.
func grpcStatus(h http.Header) string {
	return cmp.Or(h.Get("Grpc-Status"), h.Get(http.TrailerPrefix+"Grpc-Status"))
}
