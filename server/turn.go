// SPDX-License-Identifier: Apache-2.0

package server

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/client"
	"github.com/hastate/hastate/internal/base/turn"
)

// maxTurnBytes limits the body of a turn's request, and that of its response.
const maxTurnBytes = 32 << 20

var (
	errTurnRunning = fmt.Errorf("%w: a request with this Idempotency-Key is still running", hastate.ErrConflict)
	errKeyReused   = errors.New("this Idempotency-Key was used for another request")
)

type handlerFunc = func(w http.ResponseWriter, r *http.Request, lease *Lease) error

// runningTurn is a turn with a key whose handler has not returned.
type runningTurn struct {
	// fingerprint identifies the request's method, URL and body.
	fingerprint string
	// requestID is the same in all of a gate's attempts.
	requestID string
	done      chan struct{}
}

// isTurn matches the path that the gate has sent, which http.StripPrefix does not change.
func (s *Server) isTurn(r *http.Request) bool {
	if len(s.cfg.Turns) == 0 {
		return false
	}
	target, err := url.ParseRequestURI(r.RequestURI)
	if err != nil {
		target = r.URL
	}
	return turn.Patterns(s.cfg.Turns).Match(r.Method, target.Path)
}

// serveTurn sends a turn's stored response, or else runs it.
func (s *Server) serveTurn(w http.ResponseWriter, r *http.Request, lease *Lease, handle handlerFunc) error {
	if turn.Key(r.Header) == "" {
		return runTurn(w, r, lease, handle, nil)
	}
	body, err := io.ReadAll(http.MaxBytesReader(w, r.Body, maxTurnBytes))
	if err != nil {
		return fmt.Errorf("read the request: %w", err)
	}
	r.Body = io.NopCloser(bytes.NewReader(body))
	record := recordOf(r, body, lease.Sessions())

	release, err := s.claim(r, record)
	if err != nil {
		return err
	}
	defer release()
	if found, err := record.replay(r.Context(), w); found || err != nil {
		return err
	}
	return runTurn(w, r, lease, handle, record)
}

// claim makes a request the only one that runs with its key. A gate's own repeat waits for the
// earlier attempt, because its client has sent only one request.
func (s *Server) claim(r *http.Request, record *turnRecord) (release func(), _ error) {
	own := &runningTurn{
		fingerprint: record.fingerprint,
		requestID:   r.Header.Get("X-Ha-Request-Id"),
		done:        make(chan struct{}),
	}
	for {
		found, taken := s.turns.LoadOrStore(record.id, own)
		if !taken {
			return func() {
				s.turns.Delete(record.id)
				close(own.done)
			}, nil
		}
		other, _ := found.(*runningTurn)
		switch {
		case other.fingerprint != own.fingerprint:
			return nil, errKeyReused
		case own.requestID == "" || own.requestID != other.requestID:
			return nil, errTurnRunning
		}
		select {
		case <-other.done:
		case <-r.Context().Done():
			return nil, context.Cause(r.Context())
		}
	}
}

// runTurn runs a handler in a transaction, and commits that before the response ends. record is nil
// for a request without a key.
func runTurn(w http.ResponseWriter, r *http.Request, lease *Lease, handle handlerFunc, record *turnRecord) error {
	ctx, transaction := lease.Sessions().Begin(r.Context())
	defer transaction.Discard()
	*r = *r.WithContext(ctx) // it is Handler's copy, whose uploads Handler removes
	response := &turnResponse{to: w, header: w.Header().Clone()}
	if err := handle(response, r, lease); err != nil {
		return err
	}
	if response.overflow != nil {
		return response.overflow
	}
	response.WriteHeader(http.StatusOK)
	if response.status >= http.StatusBadRequest {
		return response.finish()
	}

	// A client that has the last event of a stream may leave at once.
	err := commitTurn(context.WithoutCancel(ctx), transaction, record, response)
	if errors.Is(err, hastate.ErrConflict) && record != nil && response.sent == 0 {
		// An earlier attempt, whose outcome was unknown, may have been applied meanwhile.
		if found, replayErr := record.replay(ctx, w); found {
			return replayErr
		}
	}
	if err != nil {
		return err
	}
	return response.finish()
}

func commitTurn(
	ctx context.Context,
	transaction *client.Transaction,
	record *turnRecord,
	response *turnResponse,
) error {
	if record == nil {
		return transaction.Commit(ctx)
	}
	put, err := record.prepare(ctx, response, transaction.Labels())
	if err != nil {
		return err
	}
	return transaction.Commit(ctx, put)
}
