// SPDX-License-Identifier: Apache-2.0

package clientside_test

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

	"github.com/hastate/hastate/internal/gate/buffer"
	"github.com/hastate/hastate/internal/gate/protocol"
	"github.com/hastate/hastate/internal/gate/proxy"
	"github.com/hastate/hastate/internal/gate/routing"
	"github.com/hastate/hastate/internal/testutil/gatetest"
)

// Neither the gate nor http.Transport, which would try every pooled connection, sends a third time.
func TestRetry_AtMostThreeAttempts(t *testing.T) {
	gatetest.EachStep(t, func(t *testing.T, step gatetest.Step) {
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
			if r.URL.Path == "/" {
				calls.Add(1)
			}
			panic(http.ErrAbortHandler)
		})
		large := strings.Repeat("x", buffer.SmallBody+1)
		_, entry := step.Start(t, handler, gatetest.RetryAtOnce)
		for _, c := range []struct {
			method, body string
			headers      []string
			want         int64
		}{
			{"GET", "", nil, 3},
			{"GET", large, nil, 3},
			{"POST", "x", []string{"Idempotency-Key", "k"}, 3},
			{"POST", large, []string{"Idempotency-Key", "k"}, 3},
			{"POST", large, nil, 1},
			{"GET", "", []string{"Connection", "Upgrade", "Upgrade", "websocket"}, 1},
		} {
			var clients sync.WaitGroup
			warm.Add(pooled)
			for range pooled {
				clients.Go(func() { gatetest.Ask(t, entry, "POST", "/warm", large) })
			}
			clients.Wait()
			calls.Store(0)
			res, text := gatetest.Ask(t, entry, c.method, "/", c.body, c.headers...)
			if res.StatusCode != http.StatusBadGateway ||
				!strings.Contains(text, "may have had an effect") ||
				calls.Load() != c.want {
				t.Errorf("%s of %d bytes with %v: sent %d times, want %d: %d %s",
					c.method, len(c.body), c.headers, calls.Load(), c.want, res.StatusCode, text)
			}
		}
	})
}

// A request that reached a server is not reported as "nothing was done" because its retry did not
// start.
func TestRetry_RemembersFirstAttempt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var n *gatetest.Node
		w := gatetest.NewWorld(t)
		n = w.Add("n1", http.HandlerFunc(func(http.ResponseWriter, *http.Request) {
			n.Instance.Listener.Close()
			panic(http.ErrAbortHandler)
		}), gatetest.RetryAtOnce, func(c *proxy.Config) { c.Limits.HoldTime = 100 * time.Millisecond })
		w.Serve(n, 7)
		if _, text := gatetest.Ask(t, n, "PUT", "/", "x"); !strings.Contains(text, "may have had an effect") {
			t.Error(text)
		}
	})
}

// breaking is an instance that begins to work and then breaks the connection, the first time.
func breaking(calls *atomic.Int64) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		if calls.Add(1) == 1 {
			panic(http.ErrAbortHandler)
		}
		_, _ = w.Write(body)
	})
}

func TestRetry_OnlyWhatMayRunTwice(t *testing.T) {
	for _, c := range []struct {
		method, key string
		again       bool
	}{
		{"POST", "", false},
		{"PATCH", "", false},
		{"POST", "k1", true},
		{"PUT", "", true},
		{"DELETE", "", true},
		{"GET", "", true},
	} {
		t.Run(c.method+c.key, func(t *testing.T) {
			var calls atomic.Int64
			gatetest.TwoSteps(t, breaking(&calls), func(t *testing.T, _, entry *gatetest.Node) {
				t.Helper()
				calls.Store(0)
				var headers []string
				if c.key != "" {
					headers = []string{"Idempotency-Key", c.key}
				}
				res, text := gatetest.Ask(t, entry, c.method, "/", "content", headers...)
				if c.again && (res.StatusCode != 200 || text != "content" || calls.Load() != 2) {
					t.Errorf("%d %q after %d calls", res.StatusCode, text, calls.Load())
				}
				if !c.again &&
					(res.StatusCode != 502 || !strings.Contains(text, "may have had an effect") || calls.Load() != 1) {
					t.Errorf("%d %q after %d calls", res.StatusCode, text, calls.Load())
				}
			}, gatetest.RetryAtOnce)
		})
	}
}

// A port that refuses has not seen the request: the next primary gets it, whatever it is.
func TestRetry_RefusedConnection(t *testing.T) {
	gatetest.TwoSteps(t, gatetest.Tell("n1", nil), func(t *testing.T, primary, entry *gatetest.Node) {
		t.Helper()
		next := primary.World.Add("n9", gatetest.Tell("n9", nil))
		primary.Instance.CloseClientConnections()
		primary.Instance.Close()
		answer := make(chan string, 1)
		go func() {
			_, text, err := gatetest.TryAsk(t, entry, "POST", "/", "content")
			answer <- fmt.Sprint(text, err)
		}()
		gatetest.Until(t, func() error {
			if entry.Held() != 1 {
				return fmt.Errorf("%d are held", entry.Held())
			}
			return nil
		})
		primary.World.Serve(next, 9)
		if got := <-answer; got != "n9 epoch=9 group=default content<nil>" {
			t.Error(got)
		}
	})
}

// A body that is too large to be kept waits until a gate has taken the request.
func TestRetry_LargeBody(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := gatetest.NewWorld(t)
		n1 := w.Add("n1", http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			n, err := io.Copy(io.Discard, r.Body)
			fmt.Fprint(w, n, err, r.Header.Get("Expect"))
		}))
		entry := w.Add("n2", nil, func(c *proxy.Config) { c.Limits.KeptBody = 1000 })
		w.Serve(n1, 7)
		w.See("n2", routing.Primary{Node: "n1", Epoch: 6, Exists: true})
		answer := make(chan string, 1)
		go func() {
			_, text, err := gatetest.TryAsk(t, entry, "POST", "/", strings.Repeat("x", 5<<20))
			answer <- fmt.Sprint(text, err)
		}()
		gatetest.Until(t, func() error {
			if entry.Held() != 1 {
				return fmt.Errorf("%d are held", entry.Held())
			}
			return nil
		})
		w.See("n2", routing.Primary{Node: "n1", Epoch: 7, Exists: true})
		if got := <-answer; got != "5242880 <nil><nil>" && got != "5242880<nil><nil>" {
			t.Error(got)
		}
		if kept := entry.Shared.Kept.Load(); kept != 0 {
			t.Errorf("%d bytes are kept", kept)
		}
	})
}

// What one attempt was told is not in the next: the pass of another gate is nothing for an
// instance.
func TestRetry_HeadersOfGates(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := gatetest.NewWorld(t)
		w.Add("n1", nil)
		n2 := w.Add("n2", http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			fmt.Fprint(w, r.Header[protocol.HeaderPass], r.Header[protocol.HeaderEpoch])
		}))
		w.See("n2", routing.Primary{Node: "n1", Epoch: 7, Exists: true}) // which refuses
		v := gatetest.Visit(t, n2)
		v.Send("POST / HTTP/1.1\r\nHost: h\r\nContent-Length: 0\r\nKeep-Alive: 5\r\n\r\n")
		gatetest.Until(t, func() error {
			if n2.Held() == 0 {
				return fmt.Errorf("it does not wait")
			}
			return nil
		})
		n2.Hold(8, false)
		v.Receives("POST", "[] [8]")
	})
}

// Buffers of bodies are used again, but not while another attempt may still read them.
func TestBody_BuffersAreNotMixed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var seen sync.Map
		w := gatetest.NewWorld(t)
		n := w.Add("n1", http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			body, _ := io.ReadAll(r.Body)
			if _, second := seen.LoadOrStore(string(body), true); !second {
				panic(http.ErrAbortHandler)
			}
			_, _ = w.Write(body)
		}), gatetest.RetryAtOnce)
		w.Serve(n, 7)
		var all sync.WaitGroup
		for i := range 8 {
			all.Go(func() {
				for size := 10_000; size < 400_000; size *= 3 {
					want := strings.Repeat(string(rune('a'+i)), size)
					if _, text, err := gatetest.TryAsk(t, n, "PUT", "/", want); err != nil || text != want {
						t.Errorf("%d bytes of %q: another answer, of %d bytes, %v", size, want[:1], len(text), err)
					}
				}
			})
		}
		all.Wait()
	})
}
