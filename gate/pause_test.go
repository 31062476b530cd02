// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"context"
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
)

func TestPause_HoldsBackTheRequestBody(t *testing.T) {
	w := newWorld(t)
	paused, began, received := make(chan struct{}, 8), make(chan struct{}), make(chan string, 1)
	n := w.add("n1", http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		_, _ = io.ReadFull(r.Body, make([]byte, len("before")))
		close(began)
		rest, _ := io.ReadAll(r.Body)
		received <- string(rest)
	}), func(c *Config) {
		c.Instances[0].AwaitLease = func(ctx context.Context, _ uint64) bool {
			paused <- struct{}{}
			<-ctx.Done()
			return false
		}
	})
	w.serve(n, 7)
	body, upload := io.Pipe()
	done := make(chan struct{})
	go func() {
		defer close(done)
		n.gate.ServeHTTP(httptest.NewRecorder(), httptest.NewRequest(http.MethodPost, "/", body))
	}()
	_, _ = io.WriteString(upload, "before")
	<-began
	n.mu.Lock()
	n.epoch, n.held = 0, 0
	n.mu.Unlock()
	_, _ = io.WriteString(upload, "after")
	_ = upload.Close()
	<-paused
	n.hold(0, true)
	if got := <-received; got != "" {
		t.Errorf("the paused instance received %q", got)
	}
	<-done
}

func TestHold_ANodeThatStopsAnswers503(t *testing.T) {
	n := newWorld(t).add("n1", nil)
	ctx, stop := context.WithCancelCause(t.Context())
	res, done := httptest.NewRecorder(), make(chan struct{})
	go func() {
		defer close(done)
		n.gate.ServeHTTP(res, httptest.NewRequestWithContext(ctx, http.MethodGet, "/", nil))
	}()
	until(t, func() error {
		if n.gate.held.Load() == 0 {
			return errors.New("nothing is held")
		}
		return nil
	})
	stop(errors.New("the log is corrupt"))
	if <-done; res.Code != http.StatusServiceUnavailable || !strings.Contains(res.Body.String(), "try again") {
		t.Errorf("%d %s", res.Code, res.Body)
	}
}
