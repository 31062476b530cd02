// SPDX-License-Identifier: Apache-2.0

package upstream

import (
	"context"
	"net/http"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/sync/singleflight"
)

// silentServer never responds.
type silentServer struct{}

func (silentServer) RoundTrip(req *http.Request) (*http.Response, error) {
	<-req.Context().Done()
	return nil, req.Context().Err()
}

func TestHealth_ARequestLeavesASharedCheckWithItsClient(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		channel := Channel{Through: silentServer{}, Header: http.Header{}, Checks: new(singleflight.Group)}
		ctx, cancel := context.WithTimeout(t.Context(), time.Millisecond)
		defer cancel()

		began := time.Now()
		channel.Health(ctx)
		if waited := time.Since(began); waited != time.Millisecond {
			t.Errorf("it waited for %v", waited)
		}
		if status := channel.Health(t.Context()); status != http.StatusGatewayTimeout {
			t.Errorf("the next request got %d", status)
		}
	})
}
