// SPDX-License-Identifier: Apache-2.0

package serverside

import (
	"context"
	"net/http"

	"github.com/hastate/hastate/internal/gate/protocol"
)

// AskTurns returns the patterns of the requests that the server runs as turns. Concurrent callers
// share one call, so that they cannot crowd out the lease's renewals. s may be nil.
func (s *Server) AskTurns(ctx context.Context) ([]string, error) {
	if s == nil || s.Turns == nil {
		return nil, nil
	}
	shared := s.askingTurns.DoChan("", func() (any, error) {
		return s.Turns(context.WithoutCancel(ctx)) // it has a timeout
	})
	select {
	case result := <-shared:
		patterns, _ := result.Val.([]string)
		return patterns, result.Err
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}
}

// ServeTurns answers another gate's call of protocol.HeaderTurns. s may be nil.
func (s *Server) ServeTurns(w http.ResponseWriter, r *http.Request) {
	patterns, err := s.AskTurns(r.Context())
	if err != nil {
		protocol.Refuse(protocol.RefusedTurns, err.Error()).Write(w)
		return
	}
	w.Header()[protocol.HeaderTurns] = patterns
}
