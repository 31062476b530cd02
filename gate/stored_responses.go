// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/gate/internal/dialect"
	"github.com/hastate/hastate/gate/internal/reqinfo"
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

// openResponses returns nil if no route stores responses, or members do it for this gate.
func openResponses(c *Config) (*responses.Store, error) {
	if !c.StoresResponses() || c.app != nil {
		return nil, nil
	} else if c.Client == nil {
		return nil, fmt.Errorf("%w: gate: storing responses needs a Client", hastate.ErrInvalid)
	}
	return responses.New(c.Client, cmp.Or(c.Responses.TTL, 30*24*time.Hour), cmp.Or(c.Responses.Quota, 1<<30)), nil
}

// storedCall is a request that uses the response store. It wraps the stateless request, which can
// therefore be resumed, warmed and balanced like any other.
type storedCall struct {
	*Gate
	x *exchange
	// id is empty if the request creates a response.
	id    string
	owner responses.Owner
}

// storedCall returns nil unless the request is for the response store.
func (s *screening) storedCall() *storedCall {
	x, method := s.x, s.r.Method
	rest, found := strings.CutPrefix(strings.TrimPrefix(x.CleanPath, "/v1"), "/responses")
	id, hasID := strings.CutPrefix(rest, "/")
	creates := rest == "" && method == http.MethodPost && x.StoreResponses
	if x.guest != nil { // it asks for the steps one by one
		creates = x.guest.support && x.guest.relay != relayRequest && rest == ""
	}
	// A request for an ID names no model, so it may not get the route that stored it.
	names := hasID && (method == http.MethodGet || method == http.MethodDelete) && (x.StoreResponses || strings.HasPrefix(id, responses.IDPrefix))
	if stores := s.responses != nil || s.cfg.app != nil && found && s.cfg.StoresResponses(); !stores || x.peer || !found || !creates && !names {
		return nil
	}
	call := &storedCall{Gate: s.Gate, x: x, id: id, owner: responses.Owner{Key: x.keyName}}
	for _, header := range keyHeaders { // they are gone if the gate has verified the key
		if words := strings.Fields(s.r.Header.Get(header)); len(words) > 0 {
			call.owner.Credential = cmp.Or(call.owner.Credential, words[len(words)-1])
		}
	}
	return call
}

// caller lets the store count its memory against the gate's buffer.
func (s *storedCall) caller() responses.Caller {
	return responses.Caller{Owner: s.owner, Reserve: func(n int) error {
		if s.x.answered.Load() { // the model has run
			s.x.copies.add(n)
			return nil
		}
		most := s.cfg.Limits.KeptBytes
		if s.x.body != nil {
			most -= s.x.body.size.Load()
		}
		return s.x.copies.reserve(n, s.keptBytesFor(s.x), most)
	}}
}

// RoundTrip implements http.RoundTripper.
func (s *storedCall) RoundTrip(out *http.Request) (*http.Response, error) {
	if s.id == "" && s.x.guest == nil {
		return s.create(out)
	}
	if strings.Contains(s.id, "/") || out.URL.Query().Get("stream") == "true" {
		return nil, &failure{status: http.StatusBadRequest, reason: "a stored response can only be retrieved whole, or deleted"}
	}
	ctx, cancel := s.withTimeout(out)
	defer cancel()
	data, err := s.call(ctx, out)
	if err != nil {
		return nil, storeFailure(err, false)
	}
	s.x.copies.release()
	s.x.copies.add(len(data))
	header := http.Header{"Content-Type": {"application/json"}, "Cache-Control": {"no-store"}}
	return withBody(&http.Response{StatusCode: http.StatusOK, Header: header}, data), nil
}

// call serves a request that runs no model.
func (s *storedCall) call(ctx context.Context, out *http.Request) ([]byte, error) {
	switch {
	case s.cfg.app != nil:
		return s.viaMember(out)(ctx, relayRequest, nil)
	case s.id == "":
		body, _ := s.x.body.whole(s.x.length) // see inspect
		return s.responses.Serve(ctx, s.caller(), s.x.guest.relay, body)
	case out.Method == http.MethodDelete:
		return s.responses.Delete(ctx, s.caller(), s.id)
	}
	return s.responses.Get(ctx, s.caller(), s.id)
}

// withTimeout lets a request wait as long for a quorum as for a primary.
func (s *storedCall) withTimeout(out *http.Request) (context.Context, context.CancelFunc) {
	return context.WithTimeout(out.Context(), s.cfg.Limits.HoldTime)
}

func (s *storedCall) create(out *http.Request) (*http.Response, error) {
	turn, err := s.expand(out)
	if err != nil {
		return nil, err
	}
	s.x.rewriteIDs = s.storeStep(out, turn)
	res, err := s.Gate.RoundTrip(out)
	if err != nil || res.StatusCode != http.StatusOK || strings.HasPrefix(res.Header.Get("Content-Type"), "text/event-stream") {
		return res, err
	}
	data, err := s.x.readResponse(res, s.cfg.Limits.KeptBody)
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
func (s *storedCall) expand(out *http.Request) (*responses.Turn, error) {
	x := s.x
	data, _ := x.body.whole(x.length) // see inspect
	ctx, cancel := s.withTimeout(out)
	defer cancel()
	begin := s.responses.Begin
	if s.cfg.app != nil {
		begin = s.viaMember(out).Begin
	}
	turn, data, err := begin(ctx, s.caller(), data)
	if err != nil {
		return nil, storeFailure(err, false)
	}
	x.replaceBody(wholeBody(data, &s.kept))
	x.copies.release()
	x.copies.add(turn.Memory())
	x.describeBody(out)
	out.Header.Del("Accept-Encoding")
	var fields reqinfo.Fields
	if err := fields.Scan(data); err != nil {
		return nil, badRequest(err)
	}
	x.SetBody(data, &fields, s.cfg.kindOf(x.Group))
	return turn, nil
}

// readResponse reads a response that the gate rewrites, and ends its attempt: losing the server no longer matters.
func (x *exchange) readResponse(res *http.Response, limit int64) ([]byte, error) {
	data, err := io.ReadAll(io.LimitReader(res.Body, limit+1))
	_ = res.Body.Close() // it was read
	x.end()
	x.copies.add(2 * len(data)) // with the rewritten one
	if int64(len(data)) > limit {
		return nil, &failure{status: http.StatusBadGateway, started: true, reason: fmt.Sprintf("the response exceeds %d bytes (gate.limits.kept_body)", limit)}
	}
	return data, err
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

// storeStep returns the step for a streamed response. It holds the final event until the response is committed.
func (s *storedCall) storeStep(out *http.Request, turn *responses.Turn) step {
	return func(e *streamEvent) error {
		if e.start == e.end {
			return nil
		}
		ctx, cancel := s.withTimeout(out)
		defer cancel()
		data, err := turn.Event(ctx, e.data())
		if err != nil {
			err = storeFailure(err, true)
			e.raw = dialect.Responses.ErrorEvent("the response was not stored: "+err.Error(), e.data())
			return err
		}
		e.setData(data)
		return nil
	}
}
