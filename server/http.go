// SPDX-License-Identifier: Apache-2.0

package server

import (
	"bytes"
	"context"
	"errors"
	"net/http"
	"strings"
	"sync"
	"time"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/base/turn"
	"github.com/hastate/hastate/internal/security/auth"
)

// abortDelay is how long a response may still block on its client after the lease has ended.
const abortDelay = 100 * time.Millisecond

// Handler runs handle for each request, on the primary only. A standby responds with 503. When the
// lease ends, so does the request's context, and writes to the response fail. A hijacked
// connection, such as a WebSocket, is closed. A drain ends such a connection, or the event stream of
// a GET, once it has carried no data for 2 s.
//
// An error from handle becomes the response: 404, 409 or 400 for hastate.ErrNotFound, ErrConflict or
// ErrInvalid, and otherwise 500, which is logged. If the role or the quorum is lost, it is 503 for a
// request that is safe to repeat: a GET, or a turn with a key. If the response has begun, the
// connection is aborted, so that the client cannot take it for complete.
func (s *Server) Handler(handle func(w http.ResponseWriter, r *http.Request, lease *Lease) error) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		isTurn := s.isTurn(r)
		hasRecord := isTurn && turn.Key(r.Header) != ""
		ctx, lease, done, err := s.Begin(r.Context())
		if err != nil {
			const nothingRan = true
			writeError(w, err, nothingRan, hasRecord)
			return
		}
		defer done()
		ctx, cancel := context.WithCancelCause(ctx)
		defer cancel(nil)
		stop := unblockAtEnd(lease, w)
		defer stop()

		request := r.WithContext(&leaseContext{Context: ctx, lease: lease, cancel: cancel})
		defer func() {
			// net/http removes the uploaded files of the original request only.
			if form := request.MultipartForm; form != nil && form != r.MultipartForm {
				_ = form.RemoveAll()
			}
		}()

		response := &leasedResponse{ResponseWriter: w, lease: lease, request: ctx, cancel: cancel}
		if isTurn {
			err = s.serveTurn(response, request, lease, handle)
		} else {
			response.maySubscribe = r.Method == http.MethodGet
			err = handle(response, request, lease)
		}
		stop()
		if errors.Is(context.Cause(ctx), errIdle) {
			err = errIdle
		}
		if ended := lease.Check(); ended != nil {
			w.Header().Set("Connection", "close") // its deadlines may have been set
			err = ended
		}
		if err == nil {
			return
		}
		if statusOf(err) == http.StatusInternalServerError && r.Context().Err() == nil {
			s.cfg.Logger.Error("hastate: request failed", "path", r.URL.Path, "error", err)
		}
		if response.begun {
			panic(http.ErrAbortHandler)
		}
		_ = http.NewResponseController(w).SetWriteDeadline(time.Now().Add(stopTimeout)) // replaces abortDelay
		onlyReads := r.Method == http.MethodGet || r.Method == http.MethodHead
		writeError(w, err, onlyReads || hasRecord, hasRecord)
	})
}

// unblockAtEnd ends a request's reads and writes with the lease, so that a slow client cannot delay
// a demotion. After stop has returned, w is no longer used.
func unblockAtEnd(lease *Lease, w http.ResponseWriter) (stop func()) {
	finished := make(chan struct{})
	cancel := context.AfterFunc(lease.ended, func() {
		defer close(finished)
		// A writer without deadlines cannot be unblocked.
		control := http.NewResponseController(w)
		_ = control.SetReadDeadline(time.Now())
		_ = control.SetWriteDeadline(time.Now().Add(abortDelay))
	})
	return sync.OnceFunc(func() {
		if !cancel() {
			<-finished
		}
	})
}

func statusOf(err error) int {
	switch {
	case errors.Is(err, errKeyReused):
		return http.StatusUnprocessableEntity
	case errors.As(err, new(*http.MaxBytesError)):
		return http.StatusRequestEntityTooLarge
	case errors.Is(err, ErrNotPrimary), errors.Is(err, hastate.ErrNoLeader), errors.Is(err, hastate.ErrOutcomeUnknown):
		return http.StatusServiceUnavailable
	case errors.Is(err, hastate.ErrNotFound):
		return http.StatusNotFound
	case errors.Is(err, hastate.ErrConflict):
		return http.StatusConflict
	case errors.Is(err, hastate.ErrInvalid):
		return http.StatusBadRequest
	}
	return http.StatusInternalServerError
}

// writeError responds with an error. It invites a retry only if the request is repeatable. hasRecord is
// set for a turn with a key, which a gate repeats by itself.
func writeError(w http.ResponseWriter, err error, repeatable, hasRecord bool) {
	status := statusOf(err)
	text := err.Error()
	switch {
	case status == http.StatusInternalServerError:
		text = http.StatusText(status) // the program's own errors are not for its clients
	case status == http.StatusServiceUnavailable && !repeatable:
		status = http.StatusInternalServerError
		text += ": the request may have had an effect"
	case status == http.StatusServiceUnavailable:
		w.Header().Set("Retry-After", "1")
		if hasRecord {
			w.Header().Set(turn.HeaderRepeat, "1")
		}
	}
	if !repeatable {
		w.Header().Set("X-Should-Retry", "false") // the SDKs of OpenAI and Anthropic retry 409 and 5xx
	}
	if expired, ok := errors.AsType[*auth.ExpiredError](err); ok {
		text = "this server cannot reach its cluster: " + expired.Error()
	}
	http.Error(w, text, status)
}

// leasedResponse sends nothing after its lease has ended.
type leasedResponse struct {
	http.ResponseWriter

	lease *Lease
	// request ends when the handler has returned.
	request context.Context //nolint:containedctx // it is the response's lifetime
	// cancel ends the handler's context.
	cancel context.CancelCauseFunc
	// maySubscribe is set if an event stream would be a subscription, and not the result of some work.
	maySubscribe bool
	// events is nil unless the response is such a stream.
	events *activity
	// begun is set once something may have been sent.
	begun bool
}

// begin returns an error if nothing may be sent now.
func (r *leasedResponse) begin() error {
	if err := r.lease.Check(); err != nil {
		return err
	}
	isEventStream := !r.begun && strings.HasPrefix(r.Header().Get("Content-Type"), "text/event-stream")
	if isEventStream && r.maySubscribe {
		r.events = &activity{}
		r.events.noteSent()
		go r.events.endWhenIdle(r.request, r.lease, func() { r.cancel(errIdle) })
	}
	r.begun = true
	return nil
}

func (r *leasedResponse) WriteHeader(status int) {
	if r.begin() == nil {
		r.ResponseWriter.WriteHeader(status)
	}
}

func (r *leasedResponse) Write(p []byte) (int, error) {
	if err := r.begin(); err != nil {
		return 0, err
	}
	if r.events != nil && hasData(p) {
		r.events.noteSent()
	}
	return r.ResponseWriter.Write(p)
}

// hasData reports whether a part of an event stream has more than comments, which are keep-alives.
func hasData(events []byte) bool {
	for line := range bytes.Lines(events) {
		line = bytes.TrimSpace(line)
		if len(line) > 0 && line[0] != ':' {
			return true
		}
	}
	return false
}

// Flush implements http.Flusher. The next Write reports its error.
func (r *leasedResponse) Flush() { _ = r.FlushError() }

// FlushError is for http.ResponseController.
func (r *leasedResponse) FlushError() error {
	if err := r.begin(); err != nil {
		return err
	}
	return http.NewResponseController(r.ResponseWriter).Flush()
}

// Unwrap is for http.ResponseController.
func (r *leasedResponse) Unwrap() http.ResponseWriter { return r.ResponseWriter }
