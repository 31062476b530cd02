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
	"strconv"
	"strings"
	"time"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/gate/internal/buffer"
	"github.com/hastate/hastate/gate/internal/dialect"
	"github.com/hastate/hastate/gate/internal/protocol"
	"github.com/hastate/hastate/gate/internal/reqinfo"
	"github.com/hastate/hastate/gate/internal/responses"
	"github.com/hastate/hastate/gate/internal/stream"
)

// openResponses returns nil if no route stores responses, or members do it for this gate.
func openResponses(c *Config) (*responses.Store, error) {
	if !c.StoresResponses() || c.app != nil {
		return nil, nil
	}
	if c.Client == nil {
		return nil, fmt.Errorf("%w: gate: storing responses needs a Client", hastate.ErrInvalid)
	}
	return responses.New(c.Client, cmp.Or(c.Responses.TTL, 30*24*time.Hour), cmp.Or(c.Responses.Quota, 1<<30)), nil
}

// storedCall is a request that uses the response store. It wraps the stateless request, which can
// therefore be resumed, warmed and balanced like any other.
type storedCall struct {
	*Gate
	x *request
	// id is empty if the request creates a response.
	id    string
	owner responses.Owner
}

// storedCall returns nil unless the request is for the response store.
func (s *checker) storedCall() *storedCall {
	x := s.x
	method := s.r.Method
	rest, found := strings.CutPrefix(strings.TrimPrefix(x.Info.CleanPath, "/v1"), "/responses")
	id, hasID := strings.CutPrefix(rest, "/")
	creates := rest == "" && method == http.MethodPost && x.route.StoreResponses
	if x.app != nil { // an application gate sends Begin and Commit as separate requests
		creates = x.app.support && x.app.relay != protocol.RelayRequest && rest == ""
	}
	// A request for an ID names no model, so it may not get the route that stored it.
	names := hasID &&
		(method == http.MethodGet || method == http.MethodDelete) &&
		(x.route.StoreResponses || strings.HasPrefix(id, responses.IDPrefix))
	stores := s.responses != nil || s.cfg.app != nil && found && s.cfg.StoresResponses()
	if !stores || x.FromGate() || !found || !creates && !names {
		return nil
	}
	call := &storedCall{Gate: s.Gate, x: x, id: id, owner: responses.Owner{Key: x.KeyName}}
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
		if s.x.Answered.Load() { // the model has run
			s.x.Copies.Add(n)
			return nil
		}
		most := s.cfg.Limits.KeptBytes
		if s.x.Body != nil {
			most -= s.x.Body.Size.Load()
		}
		return s.x.Copies.Reserve(n, s.x.MaxKept(), most)
	}}
}

// RoundTrip implements http.RoundTripper.
func (s *storedCall) RoundTrip(out *http.Request) (*http.Response, error) {
	if s.id == "" && s.x.app == nil {
		return s.create(out)
	}
	if strings.Contains(s.id, "/") || out.URL.Query().Get("stream") == "true" {
		return nil, &protocol.Failure{
			Status: http.StatusBadRequest,
			Reason: "a stored response can only be retrieved whole, or deleted",
		}
	}
	ctx, cancel := s.withTimeout(out)
	defer cancel()
	data, err := s.call(ctx, out)
	if err != nil {
		return nil, storeFailure(err, false)
	}
	s.x.Copies.Release()
	s.x.Copies.Add(len(data))
	header := http.Header{"Content-Type": {"application/json"}, "Cache-Control": {"no-store"}}
	return withBody(&http.Response{StatusCode: http.StatusOK, Header: header}, data), nil
}

// call serves a request that runs no model.
func (s *storedCall) call(ctx context.Context, out *http.Request) ([]byte, error) {
	switch {
	case s.cfg.app != nil:
		return s.client.RemoteStore(s.x.Exchange, out)(ctx, protocol.RelayRequest, nil)
	case s.id == "":
		body, _ := s.x.Body.Whole(s.x.Length) // see inspect
		return s.responses.Serve(ctx, s.caller(), s.x.app.relay, body)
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
	if err != nil ||
		res.StatusCode != http.StatusOK ||
		strings.HasPrefix(res.Header.Get("Content-Type"), "text/event-stream") {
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
	data, _ := x.Body.Whole(x.Length) // see inspect
	ctx, cancel := s.withTimeout(out)
	defer cancel()
	begin := s.responses.Begin
	if s.cfg.app != nil {
		begin = s.client.RemoteStore(s.x.Exchange, out).Begin
	}
	turn, data, err := begin(ctx, s.caller(), data)
	if err != nil {
		return nil, storeFailure(err, false)
	}
	x.replaceBody(buffer.Whole(data, &s.shared.Kept))
	x.Copies.Release()
	x.Copies.Add(turn.Memory())
	x.describeBody(out)
	out.Header.Del("Accept-Encoding")
	var fields reqinfo.Fields
	if err := fields.Scan(data); err != nil {
		return nil, protocol.BadRequest(err)
	}
	x.describe(out.Header, data, &fields)
	return turn, nil
}

// readResponse reads a response that the gate rewrites, and ends its attempt: losing the server no
// longer matters.
func (x *request) readResponse(res *http.Response, limit int64) ([]byte, error) {
	data, err := io.ReadAll(io.LimitReader(res.Body, limit+1))
	_ = res.Body.Close() // it was read
	if x.Owner != nil {  // the gate describes an alias itself
		x.Owner.End()
	}
	x.Copies.Add(2 * len(data)) // with the rewritten one
	if int64(len(data)) > limit {
		return nil, &protocol.Failure{
			Status:  http.StatusBadGateway,
			Started: true,
			Reason:  fmt.Sprintf("the response exceeds %d bytes (gate.limits.kept_body)", limit),
		}
	}
	return data, err
}

func withBody(res *http.Response, data []byte) *http.Response {
	res.Body = io.NopCloser(bytes.NewReader(data))
	res.ContentLength = int64(len(data))
	res.Header.Set("Content-Length", strconv.Itoa(len(data)))
	return res
}

// storeFailure explains an error of the store. started is set if the model has run.
func storeFailure(err error, started bool) error {
	if refusal, ok := errors.AsType[*responses.Error](err); ok {
		return &protocol.Failure{Status: refusal.Status, Reason: refusal.Message}
	}
	if _, ok := errors.AsType[*protocol.Failure](err); ok || errors.Is(err, context.Canceled) {
		return err
	}
	if errors.Is(err, hastate.ErrLimit) || errors.Is(err, hastate.ErrPrecondition) {
		return &protocol.Failure{
			Status: http.StatusInternalServerError,
			Reason: "the response store failed: " + err.Error(),
		}
	}
	return &protocol.Failure{
		Status:  http.StatusServiceUnavailable,
		Started: started || errors.Is(err, hastate.ErrOutcomeUnknown),
		Cause:   err,
		Reason:  "the response store is unavailable, because this node cannot reach a quorum",
	}
}

// storeStep returns the step for a streamed response. It holds the final event until the response
// is committed.
func (s *storedCall) storeStep(out *http.Request, turn *responses.Turn) stream.Step {
	return func(e *stream.Event) error {
		if len(e.Data()) == 0 {
			return nil
		}
		ctx, cancel := s.withTimeout(out)
		defer cancel()
		data, err := turn.Event(ctx, e.Data())
		if err != nil {
			err = storeFailure(err, true)
			e.Raw = dialect.Responses.ErrorEvent("the response was not stored: "+err.Error(), e.Data())
			return err
		}
		e.SetData(data)
		return nil
	}
}
