// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"time"

	"google.golang.org/grpc/codes"
)

// codeGone is what the log and the metrics say of a client that did not wait for its answer.
const codeGone = 499

// fail answers a request for which there is no answer of an instance.
func (g *Gate) fail(w http.ResponseWriter, r *http.Request, err error) {
	x, reply := exchangeOf(r.Context()), w.(*reply)
	var f *failure
	switch {
	case errors.As(err, &f):
	case x.slow.Load():
		f = &failure{status: http.StatusRequestTimeout, reason: errSlow.Error()}
	case errors.Is(err, context.Canceled):
		reply.code = codeGone
		panic(http.ErrAbortHandler) // nobody reads an answer
	default:
		f = &failure{status: http.StatusBadRequest, reason: err.Error()}
	}
	x.goOn(false)
	h := w.Header()
	if x.slow.Load() && x.duplex != nil {
		x.duplex()                   // the server would read the rest first
		h.Set("Connection", "close") // or afterwards: see sameEnd
	} else if r.ProtoMajor == 1 {
		// The server reads a little of what the client still sends, so that it gets to the answer.
		_ = reply.control.SetReadDeadline(time.Now().Add(g.cfg.Limits.Slow))
	}
	if x.peer {
		if r.ProtoMajor == 1 && !x.expects {
			// To the other gate a connection that is reset is a request that may have started. Over HTTP/2 only a stream is, after
			// its answer: a stranger's body, which may never end, is not waited for.
			x.body.drain(r.Body, g.cfg.Limits.KeptBody)
		}
		h.Set(headerOutcome, outcomeOf(f))
		h.Set(headerReason, f.reason)
		h.Set("Content-Length", "0")
		w.WriteHeader(f.status)
		return
	}
	h.Set("Cache-Control", "no-store")
	if f.status == http.StatusServiceUnavailable {
		h.Set("Retry-After", "1")
	}
	writeFailure(w, r, x, f)
}

// outcomeOf is the word of headerOutcome for a failure.
func outcomeOf(f *failure) string {
	if f.started {
		return unknown
	}
	return notStarted
}

// writeFailure speaks as the servers do that the client expects: gRPC, the OpenAI API, or
// plain JSON as most others.
func writeFailure(w http.ResponseWriter, r *http.Request, x *exchange, f *failure) {
	text := fmt.Sprintf("no answer from the primary of group %q: %s", x.Group, f.reason)
	if f.status < http.StatusInternalServerError {
		text = fmt.Sprintf("group %q: %s", x.Group, f.reason) // the client's doing, not the primary's
	}
	switch {
	case f.started:
		text += ": the request may have had an effect, repeat it only if that does no harm"
	case f.status == http.StatusServiceUnavailable:
		text += ": nothing was done, try again"
	}
	h := w.Header()
	if x.grpc {
		// The status is in the headers when nothing else follows.
		h.Set("Content-Type", "application/grpc")
		h.Set("Grpc-Status", strconv.Itoa(int(grpcCode(f))))
		h.Set("Grpc-Message", url.PathEscape(text))
		w.WriteHeader(http.StatusOK)
		return
	}
	h.Set("Content-Type", "application/json")
	w.WriteHeader(f.status)
	_, _ = w.Write(content(r.URL.Path, f.status, text)) // the client is gone: nobody to tell
}

// content is an error in JSON, on one line.
func content(path string, status int, text string) []byte {
	var c any = map[string]any{"error": text, "code": status}
	if strings.Contains(path, "/v1/") {
		kind, code := "server_error", any("primary_unavailable")
		if status < http.StatusInternalServerError {
			kind, code = "invalid_request_error", nil
		}
		c = map[string]any{"error": map[string]any{"message": text, "type": kind, "param": nil, "code": code}}
	}
	return jsonLine(c)
}

// jsonLine encodes v as one line of JSON.
func jsonLine(v any) []byte {
	line, err := json.Marshal(v)
	if err != nil {
		return []byte("{}\n") // strings and numbers can always be written
	}
	return append(line, '\n')
}

// lastWords are server-sent events that tell their reader why there are no more, before the
// answer breaks off.
type lastWords struct {
	io.Reader
	x    *exchange
	path string
	// why nobody continues them; empty: nobody was to.
	why string
	// err is how the events ended, words what is left to say.
	err   error
	words []byte
	// tail is the end of what has come.
	tail []byte
}

// lastEvent ends every stream of the OpenAI API. Who has it has all, whatever becomes of the connection that it came on.
const lastEvent = "data: [DONE]\n\n"

// next reads what is for the client: drainedEvent is not.
func (l *lastWords) next(p []byte) (int, error) {
	for {
		n, err := l.Reader.Read(p)
		l.tail = append(l.tail, p[max(0, n-len(lastEvent)):n]...)
		l.tail = append(l.tail[:0], l.tail[max(0, len(l.tail)-len(lastEvent)):]...)
		all := n
		if !l.x.peer && l.drained() {
			n = len(bytes.TrimSuffix(p[:n], []byte(drainedEvent)))
		}
		if n > 0 || all == 0 || err != nil {
			return n, err
		}
	}
}

// drained reports whether drainedEvent has just come: as an event, not as the end of one, such as of "data: drained".
func (l *lastWords) drained() bool { return bytes.HasSuffix(l.tail, []byte("\n\n"+drainedEvent)) }

// Read implements io.Reader.
func (l *lastWords) Read(p []byte) (int, error) {
	if l.err == nil {
		n, err := l.next(p)
		switch {
		case err == nil || errors.Is(err, io.EOF):
			return n, err
		case string(l.tail) == lastEvent && !l.x.peer:
			return n, io.EOF
		}
		l.err, l.words = err, l.say(err)
		return n, nil
	}
	n := copy(p, l.words)
	if l.words = l.words[n:]; n > 0 {
		return n, nil
	}
	return 0, l.err
}

// say makes the last words of an answer that has ended with err.
func (l *lastWords) say(err error) []byte {
	drained := errors.Is(l.x.why(), errDrained) || l.drained()
	if l.x.peer { // the other gate speaks to the client
		if drained && bytes.HasSuffix(l.tail, []byte("\n\n")) { // else it would end an event that is not whole
			return []byte(drainedEvent)
		}
		return nil
	}
	text, why := "the answer broke off: its primary was lost", l.why
	if drained {
		text = "the answer broke off: " + errDrained.Error()
	}
	var f *failure
	if errors.As(err, &f) {
		why = f.reason
	}
	if why != "" {
		text += ", and it was not continued: " + why
	}
	// An event that is not whole must not swallow them.
	return append(append([]byte("\n\ndata: "), content(l.path, http.StatusBadGateway, text)...), '\n')
}

// grpcCode is UNAVAILABLE, on which clients try again by themselves, only if nothing was done.
func grpcCode(f *failure) codes.Code {
	switch {
	case f.started:
		return codes.Aborted
	case f.status == http.StatusNotFound:
		return codes.NotFound
	case f.status == http.StatusServiceUnavailable || f.status == http.StatusBadGateway:
		return codes.Unavailable
	}
	return codes.InvalidArgument
}
