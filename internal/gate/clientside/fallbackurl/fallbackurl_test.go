// SPDX-License-Identifier: Apache-2.0

package fallbackurl

import (
	"context"
	"io"
	"net"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

func TestFallback_TheURLIsABaseURLAsSDKsTakeIt(t *testing.T) {
	for _, test := range []struct{ base, path, want string }{
		{"http://v1", "/v1/completions", "http://v1/v1/completions"},
		{"https://h/v1/", "/v1/completions", "https://h/v1/completions"},
		{"https://h/vllm", "/v1/completions", "https://h/vllm/v1/completions"},
		{"https://h/v1beta/openai/", "/v1/chat/completions", "https://h/v1beta/openai/chat/completions"},
		{"https://h/api/paas/v4", "/v1/embeddings", "https://h/api/paas/v4/embeddings"},
		{"https://h/v1", "/chat/completions", "https://h/v1/chat/completions"},
		{"https://h/v1", "/api/chat", "https://h/api/chat"},
		{"https://h/v1", "/v1/messages", "https://h/v1/messages"},
		{"https://h/v1/account/anthropic", "/v1/messages", "https://h/v1/account/anthropic/v1/messages"},
	} {
		got := joinURL(test.base, test.path)
		err := Validate(test.base)
		if got != test.want || err != nil {
			t.Errorf("%s with %s is %s, want %s (%v)", test.base, test.path, got, test.want, err)
		}
	}
	for _, endpoint := range []string{"https://h/v1/chat/completions", "https://h/v1/messages/", "https://h/api/chat"} {
		if err := Validate(endpoint); err == nil || !strings.Contains(err.Error(), "base URL") {
			t.Errorf("%s: %v", endpoint, err)
		}
	}
}

func TestFallback_AURLThatNeverRespondsTimesOut(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		client, server := net.Pipe()
		go func() { _, _ = io.Copy(io.Discard, server) }()
		transport := newTransport()
		transport.Proxy = nil
		transport.DialContext = func(context.Context, string, string) (net.Conn, error) { return client, nil }
		req, _ := http.NewRequestWithContext(t.Context(), http.MethodPost, "http://fallback.invalid", http.NoBody)
		began := time.Now()
		res, err := transport.RoundTrip(req)
		if err == nil {
			res.Body.Close()
		}
		if err == nil || time.Since(began) != responseTimeout {
			t.Errorf("%v after %v", err, time.Since(began))
		}
	})
}
