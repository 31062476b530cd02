// SPDX-License-Identifier: Apache-2.0

package proxy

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
	"github.com/hastate/hastate/internal/gate/buffer"
	"github.com/hastate/hastate/internal/gate/clientside"
	"github.com/hastate/hastate/internal/gate/dialect"
	"github.com/hastate/hastate/internal/gate/protocol"
	"github.com/hastate/hastate/internal/gate/reqinfo"
	"github.com/hastate/hastate/internal/gate/responses"
	"github.com/hastate/hastate/internal/gate/stream"
)

// The defaults of ResponseLimits.
const (
	defaultResponseTTL   = 30 * 24 * time.Hour
	defaultResponseQuota = 1 << 30
)

// openResponses returns the response store. That is nil if no route stores responses, or members do
// it for this gate.
func openResponses(cfg *Config) (*responses.Store, error) {
	if !cfg.StoresResponses() || cfg.app != nil {
		return nil, nil
	}
	if cfg.Client == nil {
		return nil, fmt.Errorf("%w: gate: storing responses needs a Client", hastate.ErrInvalid)
	}
	ttl := cmp.Or(cfg.Responses.TTL, defaultResponseTTL)
	quota := cmp.Or(cfg.Responses.Quota, defaultResponseQuota)
	return responses.New(cfg.Client, ttl, quota), nil
}

// storedCall is a request that uses the response store. It wraps the stateless request, which can
// therefore be resumed, warmed and balanced like any other.
type storedCall struct {
	gate *Gate
	call *request
	// id is the response in the request's path. It is empty if the request creates one.
	id    string
	owner responses.Owner
}

// storePath reports whether a request has a path of the response store, and returns the ID in it.
func storePath(info *reqinfo.Info) (id string, atStore bool) {
	rest, atStore := strings.CutPrefix(strings.TrimPrefix(info.CleanPath, "/v1"), "/responses")
	id, hasID := strings.CutPrefix(rest, "/")
	return id, atStore && (hasID || rest == "")
}

// isForStore reports whether a request creates, reads or deletes a response in the gate's store. An
// application gate uses the members' store.
func (g *Gate) isForStore(h *head, t *target) bool {
	id, atStore := storePath(&t.info)
	switch {
	case !atStore || h.app.choosesServer() || !g.cfg.StoresResponses():
		return false
	case id != "":
		// Such a request names no model, so it may get another route than the one that stored the ID.
		accesses := h.method == http.MethodGet || h.method == http.MethodDelete
		return accesses && (t.route.StoreResponses || strings.HasPrefix(id, responses.IDPrefix))
	case h.app != nil: // an application gate sends Begin and Commit as separate requests
		return t.support && h.app.relay != protocol.RelayRequest
	}
	return h.method == http.MethodPost && t.route.StoreResponses
}

// useStore has the store serve the request in place of the usual transport, under the cleaned path.
func (c *content) useStore() {
	call := c.call

	// The owner is the name of a key that the gate has verified and removed, or else the client's
	// first credential.
	owner := responses.Owner{Key: call.KeyName}
	for _, name := range keyHeaders {
		if owner.Credential == "" {
			owner.Credential = keyIn(c.r.Header.Get(name))
		}
	}
	id, _ := storePath(&call.Info)
	c.setServerPath(call.Info.CleanPath)
	call.rewriting.transport = &storedCall{gate: c.Gate, call: call, id: id, owner: owner}
}

// reserveForStore reserves the memory for the store's copies of a large body before most of that is
// read, so that a request for which there is no room costs little. Headers alone reserve nothing.
func (c *content) reserveForStore() *protocol.Failure {
	call := c.call
	length := call.Length
	if length <= buffer.SmallBody || length > c.cfg.Limits.KeptBody || c.compressed() {
		return nil
	}
	c.openBody()
	for call.Body.BytesRead < length/buffer.Growth && call.Body.ReadMore() {
	}

	// The rest of the body must fit too, and then counts by itself.
	unread := int(length - call.Body.Size.Load())
	room := c.cfg.Limits.KeptBytes - call.Body.Size.Load()
	if err := call.Copies.Reserve(responses.Copies*int(length)+unread, call.MaxKept(), room); err != nil {
		failure, _ := errors.AsType[*protocol.Failure](err)
		return failure
	}
	call.Copies.Add(-unread)
	return nil
}

// caller describes the request to the store.
func (s *storedCall) caller() responses.Caller {
	return responses.Caller{Owner: s.owner, Reserve: s.reserve}
}

// reserve counts memory of the store against the gate's buffer. Once the model has run, it refuses
// nothing.
func (s *storedCall) reserve(size int) error {
	call := s.call
	if call.Answered.Load() {
		call.Copies.Add(size)
		return nil
	}

	// The room that the request would have at an idle gate tells one that can never fit from one
	// that may be retried.
	roomWhenIdle := s.gate.cfg.Limits.KeptBytes
	if call.Body != nil {
		roomWhenIdle -= call.Body.Size.Load()
	}
	return call.Copies.Reserve(size, call.MaxKept(), roomWhenIdle)
}

// RoundTrip implements http.RoundTripper.
func (s *storedCall) RoundTrip(out *http.Request) (*http.Response, error) {
	s.call.Copies.Release() // from here on, the store reserves what it needs

	// Only a client's request to create a response runs a model. An application gate sends the
	// model's request by itself, and asks this gate only for the steps of the store.
	if s.id == "" && s.call.head.app == nil {
		return s.create(out)
	}

	// The store serves all others by itself. It has no subpaths, and does not stream.
	if strings.Contains(s.id, "/") || out.URL.Query().Get("stream") == "true" {
		return nil, &protocol.Failure{
			Status: http.StatusBadRequest,
			Reason: "a stored response can only be retrieved whole, or deleted",
		}
	}
	ctx, cancel := s.withTimeout(out)
	defer cancel()
	document, err := s.askStore(ctx, out)
	if err != nil {
		return nil, s.failure(err, beforeModel)
	}

	// Release the memory that the store has reserved, and count only the document.
	s.call.Copies.Release()
	s.call.Copies.Add(len(document))
	header := http.Header{"Content-Type": {"application/json"}, "Cache-Control": {"no-store"}}
	return withBody(&http.Response{StatusCode: http.StatusOK, Header: header}, document), nil
}

// askStore serves a request that runs no model, and returns the body of its response.
func (s *storedCall) askStore(ctx context.Context, out *http.Request) ([]byte, error) {
	call := s.call
	store := s.gate.responses
	switch {
	case s.gate.cfg.app != nil: // this is an application gate, and a member has the store
		askMember := s.gate.client.RemoteStore(call.Exchange, out)
		return askMember(ctx, protocol.RelayRequest, nil)
	case s.id == "": // an application gate begins or commits a response
		body, _ := call.Body.Whole(call.Length) // inspect has required all of it
		return store.Serve(ctx, s.caller(), call.head.app.relay, body)
	case out.Method == http.MethodDelete:
		return store.Delete(ctx, s.caller(), s.id)
	default:
		return store.Get(ctx, s.caller(), s.id)
	}
}

// withTimeout lets a request wait as long for a quorum as for a primary.
func (s *storedCall) withTimeout(out *http.Request) (context.Context, context.CancelFunc) {
	return context.WithTimeout(out.Context(), s.gate.cfg.Limits.HoldTime)
}

// create sends a request to a model server with its history, and stores the response.
func (s *storedCall) create(out *http.Request) (*http.Response, error) {
	turn, err := s.addHistory(out)
	if err != nil {
		return nil, err
	}

	// A stream is stored as its events pass.
	s.call.rewriting.rewriteIDs = s.storeStep(out, turn)
	res, err := s.gate.RoundTrip(out)
	if err != nil || res.StatusCode != http.StatusOK || isEventStream(res.Header) {
		return res, err
	}

	// A document is stored before the client gets it.
	document, err := s.call.readResponse(res, s.gate.cfg.Limits.KeptBody)
	if err != nil {
		return nil, err
	}
	ctx, cancel := s.withTimeout(out)
	defer cancel()
	document, err = turn.Finish(ctx, document)
	if err != nil {
		return nil, s.failure(err, afterModel)
	}
	return withBody(res, document), nil
}

// addHistory begins a turn in the store, and replaces the request's body with one that has its
// history.
func (s *storedCall) addHistory(out *http.Request) (*responses.Turn, error) {
	call := s.call
	body, _ := call.Body.Whole(call.Length) // inspect has required all of it
	ctx, cancel := s.withTimeout(out)
	defer cancel()

	begin := s.gate.responses.Begin
	if s.gate.cfg.app != nil {
		begin = s.gate.client.RemoteStore(call.Exchange, out).Begin
	}
	turn, expanded, err := begin(ctx, s.caller(), body)
	if err != nil {
		return nil, s.failure(err, beforeModel)
	}

	// Replace the body. Release the memory that the store has reserved, and count only the turn.
	call.replaceBody(buffer.Whole(expanded, &s.gate.shared.Kept))
	call.Copies.Release()
	call.Copies.Add(turn.Memory())
	call.setBodyHeaders(out)
	out.Header.Del("Accept-Encoding") // the response is rewritten

	// Classify the request again, because it no longer refers to a stored response.
	var fields reqinfo.Fields
	if err := fields.Scan(expanded); err != nil {
		return nil, protocol.BadRequest(err)
	}
	call.describe(out.Header, expanded, &fields)
	return turn, nil
}

// storeStep returns the step for a streamed response. It holds the final event until the response
// is committed.
func (s *storedCall) storeStep(out *http.Request, turn *responses.Turn) stream.Step {
	return func(event *stream.Event) error {
		if len(event.Data()) == 0 {
			return nil
		}
		ctx, cancel := s.withTimeout(out)
		defer cancel()

		data, err := turn.Event(ctx, event.Data())
		if err != nil {
			err = s.failure(err, afterModel)
			event.Raw = dialect.Responses.ErrorEvent("the response was not stored: "+err.Error(), event.Data())
			return err
		}
		event.SetData(data)
		return nil
	}
}

// readResponse reads a response that the gate rewrites, and ends its attempt: losing the server no
// longer matters.
func (call *request) readResponse(res *http.Response, limit int64) ([]byte, error) {
	data, err := io.ReadAll(io.LimitReader(res.Body, limit+1))
	_ = res.Body.Close() // only the read's error matters

	// Owner is nil if the gate has made the response itself, as for the description of an alias.
	if call.Owner != nil {
		call.Owner.End()
	}
	call.Copies.Add(2 * len(data)) // the original and the rewritten one
	if int64(len(data)) > limit {
		return nil, &protocol.Failure{
			Status:  http.StatusBadGateway,
			Started: true,
			Reason:  fmt.Sprintf("the response exceeds %d bytes (gate.limits.kept_body)", limit),
		}
	}
	return data, err
}

// withBody sets a response's body and length, and returns the response.
func withBody(res *http.Response, data []byte) *http.Response {
	res.Body = io.NopCloser(bytes.NewReader(data))
	res.ContentLength = int64(len(data))
	res.Header.Set("Content-Length", strconv.Itoa(len(data)))
	return res
}

// storePhase says whether the model has run when the store is used.
type storePhase int

const (
	beforeModel storePhase = iota
	afterModel
)

// failure turns an error of the store into the failure that the client gets. A failure or a
// cancellation passes unchanged.
func (s *storedCall) failure(err error, phase storePhase) error {
	if refusal, ok := errors.AsType[*responses.Error](err); ok {
		return &protocol.Failure{Status: refusal.Status, Reason: refusal.Message}
	}
	if _, isFailure := errors.AsType[*protocol.Failure](err); isFailure || errors.Is(err, context.Canceled) {
		return err
	}
	if errors.Is(err, hastate.ErrLimit) || errors.Is(err, hastate.ErrPrecondition) {
		return &protocol.Failure{
			Status: http.StatusInternalServerError,
			Reason: "the response store failed: " + err.Error(),
		}
	}
	if errors.Is(err, clientside.ErrMemberBusy) {
		failure := protocol.Busy(err.Error())
		failure.Started = phase == afterModel
		return failure
	}
	reason := "the response store is unavailable: " + err.Error()
	if !s.gate.shared.Cluster.Quorum() {
		reason = "the response store is unavailable, because this node cannot reach a quorum"
	}
	return &protocol.Failure{
		Status:  http.StatusServiceUnavailable,
		Started: phase == afterModel || errors.Is(err, hastate.ErrOutcomeUnknown),
		Cause:   err,
		Reason:  reason,
	}
}
