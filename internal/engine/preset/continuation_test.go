// SPDX-License-Identifier: Apache-2.0

package preset

import (
	"io"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"
)

func TestCheckResume_SkipsAnEmbeddingModel(t *testing.T) {
	for name, c := range map[string]struct {
		status     int
		message    string
		wantResult bool
	}{
		"embeddings": {http.StatusBadRequest, `\"input\" or \"content\" must be provided`, false},
		"chat":       {http.StatusNotImplemented, "This server does not support embeddings.", true},
		"router":     {http.StatusBadRequest, "model is not loaded", true},
	} {
		server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			switch r.URL.Path {
			case "/health":
			case "/apply-template":
				_, _ = io.WriteString(w, `{"prompt": "Sample reply"}`)
			case "/embeddings":
				http.Error(w, `{"error": {"message": "`+c.message+`"}}`, c.status)
			default:
				http.NotFound(w, r)
			}
		}))
		t.Cleanup(server.Close)

		support, err := CheckResume(t.Context(), "llamacpp", Config{Target: server.URL, Timeout: time.Minute}, nil)
		if err != nil || (support != nil) != c.wantResult {
			t.Errorf("%s: got %v, %v", name, support, err)
		}
	}
}
