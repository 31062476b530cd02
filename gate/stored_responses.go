// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"path"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/gate/internal/dialect"
	"github.com/hastate/hastate/gate/internal/responses"
)

// ResponseLimits bound what routes with StoreResponses keep. Zero fields use the defaults.
type ResponseLimits struct {
	// TTL is how long a chain of responses is kept after its last change. The default is 30 days.
	TTL time.Duration
	// Quota is the number of bytes for each API key. The default is 1 GiB.
	Quota int64
}

// StoresResponses reports whether any route stores responses, and so needs Config.Client.
func (s *Settings) StoresResponses() bool {
	return slices.ContainsFunc(s.allRoutes(), func(r Route) bool { return r.StoreResponses })
}

func (s *Settings) validateResponses() error {
	const maxTTL = 10 * 365 * 24 * time.Hour
	if l := s.Responses; l.TTL < 0 || l.TTL > maxTTL || l.Quota < 0 {
		return errors.New("gate: the responses TTL must be between 0 and 10 years, and the quota must not be negative")
	} else if l != (ResponseLimits{}) && !s.StoresResponses() {
		return errors.New("gate: the responses TTL and quota have no effect without store_responses: turn it on, or remove them")
	}
	return nil
}

func (g *Gate) openResponses() error {
	if !g.cfg.StoresResponses() {
		return nil
	} else if g.cfg.Client == nil {
		return fmt.Errorf("%w: gate: storing responses needs a Client", hastate.ErrInvalid)
	}
	g.responses = responses.New(g.cfg.Client, cmp.Or(g.cfg.Responses.TTL, 30*24*time.Hour), cmp.Or(g.cfg.Responses.Quota, 1<<30))
	return nil
}

// storedCall reports whether a client's request is for the response store. id is empty if it creates a response.
func (g *Gate) storedCall(x *exchange, r *http.Request) (id string, ok bool) {
	if g.responses == nil || x.peer {
		return "", false
	}
	rest, found := strings.CutPrefix(strings.TrimPrefix(path.Clean(x.upstreamPath(r)), "/v1"), "/responses")
	if rest == "" {
		return "", found && x.StoreResponses && r.Method == http.MethodPost
	}
	// A request for an ID names no model, so it may not get the route that stored it.
	ours := x.StoreResponses || strings.HasPrefix(rest[1:], responses.IDPrefix)
	return rest[1:], found && rest[0] == '/' && ours && (r.Method == http.MethodGet || r.Method == http.MethodDelete)
}

// storedExchange is the part of an exchange that uses the response store. It wraps the stateless
// request, which can therefore be resumed, warmed and balanced like any other.
type storedExchange struct {
	*Gate
	x     *exchange
	id    string
	owner responses.Owner
	// reserved is its share of Limits.KeptBytes.
	reserved int64
}

// relayStored is relay for a storedCall.
func (g *Gate) relayStored(x *exchange, r *http.Request, w *reply, id string) {
	s := &storedExchange{Gate: g, x: x, id: id, owner: responses.Owner{Key: x.keyName}}
	defer func() { g.kept.Add(-s.reserved) }()
	for _, header := range keyHeaders { // they are gone if the gate has verified the key
		if words := strings.Fields(r.Header.Get(header)); len(words) > 0 {
			s.owner.Credential = cmp.Or(s.owner.Credential, words[len(words)-1])
		}
	}
	proxy := *g.proxy
	proxy.Transport = s
	proxy.ServeHTTP(w, r)
}

// RoundTrip implements http.RoundTripper.
func (s *storedExchange) RoundTrip(out *http.Request) (*http.Response, error) {
	if s.id == "" {
		return s.create(out)
	}
	if strings.Contains(s.id, "/") || out.URL.Query().Get("stream") == "true" {
		return nil, &failure{status: http.StatusBadRequest, reason: "a stored response can only be retrieved whole, or deleted"}
	}
	ctx, cancel := s.withTimeout(out)
	defer cancel()
	call := s.responses.Get
	if out.Method == http.MethodDelete {
		call = s.responses.Delete
	}
	data, err := call(ctx, s.owner, s.id)
	if err = cmp.Or(err, s.reserve(len(data))); err != nil {
		return nil, storeFailure(err, false)
	}
	header := http.Header{"Content-Type": {"application/json"}, "Cache-Control": {"no-store"}}
	return withBody(&http.Response{StatusCode: http.StatusOK, Header: header}, data), nil
}

// withTimeout lets a request wait as long for a quorum as for a primary.
func (s *storedExchange) withTimeout(out *http.Request) (context.Context, context.CancelFunc) {
	return context.WithTimeout(out.Context(), s.cfg.Limits.HoldTime)
}

func (s *storedExchange) create(out *http.Request) (*http.Response, error) {
	turn, err := s.expand(out)
	if err != nil {
		return nil, err
	}
	res, err := s.Gate.RoundTrip(out)
	if err != nil || res.StatusCode != http.StatusOK {
		return res, err
	}
	if strings.HasPrefix(res.Header.Get("Content-Type"), "text/event-stream") {
		res.Header.Del("Content-Length")
		res.Body, res.ContentLength = s.newStream(out, turn, res.Body), -1
		return res, nil
	}
	data, err := s.readAll(res.Body)
	_ = res.Body.Close() // it was read
	s.x.end()            // losing the server must not cancel the commit
	if err != nil {
		return nil, err
	}
	ctx, cancel := s.withTimeout(out)
	defer cancel()
	if data, err = turn.Finish(ctx, data); err != nil {
		return nil, storeFailure(err, true)
	}
	return withBody(res, data), nil
}

// expand replaces a request's body with one that has its history.
func (s *storedExchange) expand(out *http.Request) (*responses.Turn, error) {
	data, err := s.readAll(cmp.Or[io.Reader](out.Body, http.NoBody))
	if _, tooLarge := errors.AsType[*http.MaxBytesError](err); tooLarge {
		return nil, s.tooLarge(s.x)
	} else if _, refused := errors.AsType[*failure](err); refused || s.x.slow.Load() {
		return nil, cmp.Or(err, errSlow)
	} else if err != nil {
		return nil, &failure{status: http.StatusBadRequest, reason: "the request body is truncated or malformed"}
	}
	s.x.uploads, s.x.expects = false, false // the client's body is read
	ctx, cancel := s.withTimeout(out)
	defer cancel()
	turn, data, err := s.responses.Begin(ctx, s.owner, data)
	if err = cmp.Or(err, s.reserve(len(data))); err != nil {
		return nil, storeFailure(err, false)
	}
	out.Body, out.ContentLength, out.TransferEncoding, out.Trailer = io.NopCloser(bytes.NewReader(data)), int64(len(data)), nil, nil
	out.Header.Del("Accept-Encoding")
	s.x.length = out.ContentLength
	return turn, nil
}

func (s *storedExchange) reserve(n int) error {
	if s.reserved += int64(n); s.kept.Add(int64(n)) > s.keptBytesFor(s.x) {
		return failureIf(true, "the gate's request buffer is full (gate.limits.kept_bytes)")
	}
	return nil
}

// readAll reads a body within the gate's memory limits.
func (s *storedExchange) readAll(src io.Reader) ([]byte, error) {
	var data bytes.Buffer
	for {
		n, err := io.CopyN(&data, src, bufferBytes)
		if limit := s.cfg.Limits.KeptBody; int64(data.Len()) > limit {
			return nil, &failure{status: http.StatusRequestEntityTooLarge, reason: fmt.Sprintf("the body exceeds %d bytes (gate.limits.kept_body)", limit)}
		}
		if err = cmp.Or(s.reserve(int(n)), err); errors.Is(err, io.EOF) {
			return data.Bytes(), nil
		} else if err != nil {
			return nil, err
		}
	}
}

func withBody(res *http.Response, data []byte) *http.Response {
	res.Body, res.ContentLength = io.NopCloser(bytes.NewReader(data)), int64(len(data))
	res.Header.Set("Content-Length", strconv.Itoa(len(data)))
	return res
}

// storeFailure explains an error of the store. started is set if the model has run.
func storeFailure(err error, started bool) error {
	if refusal, ok := errors.AsType[*responses.Error](err); ok {
		return &failure{status: refusal.Status, reason: refusal.Message}
	} else if _, ok := errors.AsType[*failure](err); ok || errors.Is(err, context.Canceled) {
		return err
	} else if errors.Is(err, hastate.ErrLimit) || errors.Is(err, hastate.ErrPrecondition) {
		return &failure{status: http.StatusInternalServerError, reason: "the response store failed: " + err.Error()}
	}
	return &failure{
		status: http.StatusServiceUnavailable, started: started || errors.Is(err, hastate.ErrOutcomeUnknown), cause: err,
		reason: "the response store is unavailable, because this node cannot reach a quorum",
	}
}

// storedStream rewrites the events of a stream, and holds the final one until the response is committed.
type storedStream struct {
	io.Closer
	events  *bufio.Scanner
	rewrite func(data []byte) ([]byte, error)
	// ready is for the client, and err follows it.
	ready []byte
	err   error
}

func (s *storedExchange) newStream(out *http.Request, turn *responses.Turn, src io.ReadCloser) *storedStream {
	events := bufio.NewScanner(src)
	events.Buffer(nil, int(s.cfg.Limits.KeptBody))
	events.Split(func(p []byte, atEOF bool) (int, []byte, error) {
		if n := dialect.SSE.EventEnd(p); n > 0 {
			return n, p[:n], nil
		} else if atEOF && len(p) > 0 {
			return len(p), p, nil
		}
		return 0, nil, nil
	})
	return &storedStream{Closer: src, events: events, rewrite: func(data []byte) ([]byte, error) {
		ctx, cancel := s.withTimeout(out)
		defer cancel()
		return turn.Event(ctx, data)
	}}
}

func (s *storedStream) Read(p []byte) (int, error) {
	for len(s.ready) == 0 {
		if s.err != nil || !s.events.Scan() {
			return 0, cmp.Or(s.err, s.events.Err(), io.EOF)
		}
		event := s.events.Bytes()
		start, end := dialect.SSE.Data(event)
		if data, err := s.rewrite(event[start:end]); err != nil {
			s.err = storeFailure(err, true)
			s.ready = dialect.Responses.ErrorEvent("the response was not stored: "+s.err.Error(), event[start:end])
		} else {
			s.ready = slices.Concat(event[:start], data, event[end:])
		}
	}
	n := copy(p, s.ready)
	s.ready = s.ready[n:]
	return n, nil
}
