// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/hastate/hastate/internal/gate/dialect"
	"github.com/hastate/hastate/internal/gate/protocol"
)

// After early keep-alives the headers are gone, so the event must say that the gate gave up on the
// request.
func TestLateError_KeepsShouldRetry(t *testing.T) {
	for _, c := range []struct {
		status int
		header string
		marked bool
	}{
		{http.StatusBadGateway, "false", true},
		{http.StatusBadGateway, "", false},
		{http.StatusTooManyRequests, "false", false}, // only a long Retry-After
	} {
		client := httptest.NewRecorder()
		client.Header().Set(protocol.HeaderShouldRetry, c.header)
		w := newReply(
			client,
			httptest.NewRequestWithContext(t.Context(), http.MethodPost, "/v1/chat/completions", nil),
			newIdleGate(t, Config{}),
		)
		w.early = &earlyStream{body: []byte(`{"error":{"message":"the reason"}}`)}
		w.lateHeader(c.status)
		w.reportLateError(dialect.Chat)
		event := client.Body.String()
		if !strings.Contains(event, "the reason") || strings.Contains(event, `"should_retry":false`) != c.marked {
			t.Errorf("%+v: %q", c, event)
		}
	}
}
