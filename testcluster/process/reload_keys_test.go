// SPDX-License-Identifier: Apache-2.0

//go:build process

package process

import (
	"fmt"
	"net/http"
	"strings"
	"testing"
)

func TestReload_RunningRequestsStillCountAgainstTheirKey(t *testing.T) {
	t.Parallel()
	const key = "0123456789abcdef0123456789abcdef"
	keys := reloadable{dir: t.TempDir()}.write(t, "keys", "ci: "+key+" concurrent=2\n")
	r := startReloadable(t, fmt.Sprintf("gate: {balance: spread, resume: always, api_keys_file: %q}", keys))
	h := r.hosts[0]

	// A stream takes 200 s, unless end is called.
	startStream := func() (status int, end func()) {
		body := strings.NewReader(`{"model":"fake-1b","prompt":"Once","max_tokens":4000,"stream":true}`)
		req, _ := http.NewRequestWithContext(t.Context(), http.MethodPost, "http://"+r.gates[h.id]+r.path, body)
		req.Header.Set("Authorization", "Bearer "+key)
		req.Header.Set("Content-Type", "application/json")
		req.Close = true
		res, err := http.DefaultClient.Do(req) //nolint:bodyclose // end closes it
		if err != nil {
			t.Fatal(err)
		}
		end = func() { _ = res.Body.Close() }
		t.Cleanup(end)
		return res.StatusCode, end
	}

	first, endFirst := startStream()
	reloadNode(t, h, "")
	second, _ := startStream()
	reloadNode(t, h, "")
	third, _ := startStream()
	if first != http.StatusOK || second != http.StatusOK || third != http.StatusTooManyRequests {
		t.Fatalf("three streams got %d, %d and %d", first, second, third)
	}

	endFirst()
	eventually(t, "the place of the first stream", func() error {
		if status, _ := startStream(); status != http.StatusOK {
			return fmt.Errorf("status %d", status)
		}
		return nil
	})
}
