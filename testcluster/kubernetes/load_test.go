// SPDX-License-Identifier: Apache-2.0

//go:build kubernetes

package kubernetes

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

const (
	clients    = 4
	apiKey     = "key-of-the-test-clients"
	completion = `{"stream":true,"max_tokens":10,"messages":[{"role":"user","content":"Hello"}]}`
)

// complete streams one chat completion. A POST without an idempotency key is retried by nobody
// once it may have reached a server.
func complete(ctx context.Context, client *http.Client, url string) error {
	req, err := http.NewRequestWithContext(
		ctx,
		http.MethodPost,
		url+"/v1/chat/completions",
		strings.NewReader(completion),
	)
	if err != nil {
		return err
	}
	req.Header.Set("Content-Type", "application/json")
	req.Header.Set("Authorization", "Bearer "+apiKey)
	res, err := client.Do(req)
	if err != nil {
		return err
	}
	defer res.Body.Close()
	body, err := io.ReadAll(res.Body)
	if err != nil {
		return fmt.Errorf("%s, then after %q: %w", res.Status, body[max(0, len(body)-300):], err)
	}
	if res.StatusCode != http.StatusOK || !strings.HasSuffix(strings.TrimSpace(string(body)), "data: [DONE]") {
		return fmt.Errorf("%s, body ends with %q", res.Status, body[max(0, len(body)-300):])
	}
	return nil
}

func newClient(keepAlive bool) *http.Client {
	return &http.Client{Timeout: time.Minute, Transport: &http.Transport{DisableKeepAlives: !keepAlive}}
}

// underLoad runs step while clients stream through the Service, half of them over persistent
// connections. No request may fail.
func (r *release) underLoad(t *testing.T, step func()) {
	t.Helper()
	var (
		running      sync.WaitGroup
		stop         atomic.Bool
		mu           sync.Mutex
		done, failed int
		slowest      time.Duration
	)
	for i := range clients {
		running.Go(func() {
			client := newClient(i%2 == 0)
			defer client.CloseIdleConnections()
			pace := time.NewTicker(100 * time.Millisecond)
			defer pace.Stop()
			for ; !stop.Load(); <-pace.C {
				start := time.Now()
				err := complete(t.Context(), client, r.url)
				mu.Lock()
				done, slowest = done+1, max(slowest, time.Since(start))
				if err != nil {
					failed++
					if failed <= 5 {
						t.Errorf("request of %s failed after %v: %v",
							start.Format("15:04:05.000"), time.Since(start), err)
					}
				}
				mu.Unlock()
			}
		})
	}
	defer func() {
		stop.Store(true)
		running.Wait()
		t.Logf("%d requests, %d failed, the slowest took %v", done, failed, slowest.Round(time.Millisecond))
		if done < clients {
			t.Error("the clients sent too few requests")
		}
	}()
	step()
}
