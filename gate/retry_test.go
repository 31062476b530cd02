// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hastate/hastate/gate/internal/buffer"
)

// equals checks a counter, for until.
func equals(what string, load func() int64, want int64) func() error {
	return func() error {
		if got := load(); got != want {
			return fmt.Errorf("%s: %d, want %d", what, got, want)
		}
		return nil
	}
}

// Neither the gate nor http.Transport, which would try every pooled connection, sends a third time.
func TestRetry_AtMostOnce(t *testing.T) {
	eachStep(t, func(t *testing.T, step step) {
		t.Helper()
		const pooled = 4
		var calls atomic.Int64
		var warm sync.WaitGroup
		handler := http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
			_, _ = io.Copy(io.Discard, r.Body)
			if r.URL.Path == "/warm" {
				warm.Done()
				warm.Wait()
				return
			}
			calls.Add(1)
			panic(http.ErrAbortHandler)
		})
		large := strings.Repeat("x", buffer.SmallBody+1)
		_, entry := step.start(t, handler, retryAtOnce)
		for _, c := range []struct {
			method, body string
			headers      []string
			want         int64
		}{
			{"GET", "", nil, 2},
			{"GET", large, nil, 2},
			{"POST", "x", []string{"Idempotency-Key", "k"}, 2},
			{"POST", large, []string{"Idempotency-Key", "k"}, 2},
			{"POST", large, nil, 1},
			{"GET", "", []string{"Connection", "Upgrade", "Upgrade", "websocket"}, 1},
		} {
			var clients sync.WaitGroup
			warm.Add(pooled)
			for range pooled {
				clients.Go(func() { ask(t, entry, "POST", "/warm", large) })
			}
			clients.Wait()
			calls.Store(0)
			res, text := ask(t, entry, c.method, "/", c.body, c.headers...)
			if res.StatusCode != http.StatusBadGateway || !strings.Contains(text, "may have had an effect") || calls.Load() != c.want {
				t.Errorf("%s of %d bytes with %v: sent %d times, want %d: %d %s", c.method, len(c.body), c.headers, calls.Load(), c.want, res.StatusCode, text)
			}
		}
	})
}

// A request that reached a server is not reported as "nothing was done" because its retry did not start.
func TestRetry_RemembersFirstAttempt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var n *node
		w := newWorld(t)
		n = w.add("n1", http.HandlerFunc(func(http.ResponseWriter, *http.Request) {
			n.instance.Listener.Close()
			panic(http.ErrAbortHandler)
		}), retryAtOnce, func(c *Config) { c.Limits.HoldTime = 100 * time.Millisecond })
		w.serve(n, 7)
		if _, text := ask(t, n, "PUT", "/", "x"); !strings.Contains(text, "may have had an effect") {
			t.Error(text)
		}
	})
}

func TestHold_ClientLeftDuringUpload(t *testing.T) {
	const head = "POST / HTTP/1.1\r\nHost: h\r\n"
	large := strings.Repeat("x", 3<<20)
	for name, text := range map[string]string{
		"chunked":             head + "Transfer-Encoding: chunked\r\n\r\n2\r\n{}\r\n0\r\n\r\n",
		"large chunked":       head + fmt.Sprintf("Transfer-Encoding: chunked\r\n\r\n%x\r\n%s\r\n0\r\n\r\n", len(large), large),
		"expect":              head + "Expect: 100-continue\r\nContent-Length: 2\r\n\r\n",
		"too large to buffer": head + "Content-Length: 90000000\r\n\r\nx",
	} {
		t.Run(name, func(t *testing.T) {
			n := newWorld(t).add("n1", echo, func(c *Config) { c.Limits.HoldTime = time.Hour })
			v := visit(t, n)
			v.send(text)
			until(t, equals("held", n.gate.client.Held, 1))
			v.conn.Close()
			until(t, equals("requests", n.gate.requests.Load, 0))
		})
	}
}

// What the gate reads of a held upload to watch its client still reaches the server, also past KeptBody.
func TestHold_UploadStaysComplete(t *testing.T) {
	w := newWorld(t)
	n := w.add("n1", echo, func(c *Config) { c.Limits.KeptBody = 10_000 })
	v := visit(t, n)
	v.send("POST / HTTP/1.1\r\nHost: h\r\nTransfer-Encoding: chunked\r\n\r\n7530\r\n" + strings.Repeat("x", 30_000) + "\r\n0\r\n\r\n")
	until(t, equals("kept bytes", n.gate.shared.Kept.Load, 10_000))
	w.serve(n, 7)
	v.receives("POST", "POST / 30000")
}
