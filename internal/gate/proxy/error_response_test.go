// SPDX-License-Identifier: Apache-2.0

package proxy_test

import (
	"fmt"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/hastate/hastate/internal/testutil/gatetest"
)

func TestErrors_BalancedRoutesNameNoPrimary(t *testing.T) {
	crashes := func(_, _ string, w http.ResponseWriter, r *http.Request) {
		switch r.URL.Path {
		case gatetest.ChatPath:
			w.Header().Set("Content-Type", "text/event-stream")
			fmt.Fprint(w, gatetest.TextChunk)
			w.(http.Flusher).Flush()
		case "/v1/embeddings":
			panic(http.ErrAbortHandler)
		}
	}
	synctest.Test(t, func(t *testing.T) {
		f := startFleet(t, crashes, true, gatetest.ShortHold)
		f.follow("video")
		for _, c := range []struct{ path, body string }{
			{gatetest.ChatPath, `{"model":"chat","stream":true,"messages":[]}`},
			{"/v1/embeddings", `{"model":"fraud"}`},
			{"/v1/embeddings", `{"model":"video"}`},
			{"/v1/embeddings", `{"model":"org/video-1"}`},
		} {
			_, got, _ := gatetest.TryAsk(t, f.entry, "POST", c.path, c.body, "Api-Key", "all")
			_, message, hasCode := strings.Cut(got, `"code":"primary_unavailable"`)
			if !hasCode || strings.Contains(message, "primary") || !strings.Contains(message, "model server") {
				t.Errorf("%s: got %s", c.body, got)
			}
		}
	})
}
