// SPDX-License-Identifier: Apache-2.0

package server

import (
	"context"
	"errors"
	"net/http"
	"sync"
	"time"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/security/auth"
)

// abortDelay is how long a response may still block on its client after the lease has ended.
const abortDelay = 100 * time.Millisecond

// Handler runs handle for each request, on the primary only. A standby responds with 503. When the
// lease ends, so does the request's context, and writes to the response fail. A hijacked
// connection, such as a WebSocket, is closed.
//
// An error from handle becomes the response: 503 if the role or the quorum is lost, 404, 409 or 400
// for hastate.ErrNotFound, ErrConflict or ErrInvalid, and otherwise 500, which is logged. If the
// response has begun, the connection is aborted, so that the client cannot take it for complete.
func (s *Server) Handler(handle func(w http.ResponseWriter, r *http.Request, lease *Lease) error) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		ctx, lease, done, err := s.Begin(r.Context())
		if err != nil {
			writeError(w, err)
			return
		}
		defer done()
		stop := unblockAtEnd(lease, w)
		defer stop()

		request := r.WithContext(ctx)
		defer func() {
			// net/http removes the uploaded files of the original request only.
			if form := request.MultipartForm; form != nil && form != r.MultipartForm {
				_ = form.RemoveAll()
			}
		}()

		response := &leasedResponse{ResponseWriter: w, lease: lease}
		err = handle(response, request, lease)
		stop()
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
		writeError(w, err)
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

func writeError(w http.ResponseWriter, err error) {
	status := statusOf(err)
	text := err.Error()
	switch status {
	case http.StatusServiceUnavailable:
		w.Header().Set("Retry-After", "1")
	case http.StatusInternalServerError:
		text = http.StatusText(status) // the program's own errors are not for its clients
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
	// begun is set once something may have been sent.
	begun bool
}

// begin returns an error if nothing may be sent now.
func (r *leasedResponse) begin() error {
	if err := r.lease.Check(); err != nil {
		return err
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
	return r.ResponseWriter.Write(p)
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
