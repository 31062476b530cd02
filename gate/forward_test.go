// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hastate/hastate/gate/internal/buffer"
	"github.com/hastate/hastate/gate/internal/protocol"
	"github.com/hastate/hastate/internal/testutil/wait"
)

// A client that has left gets no answer, and its request is not made again.
func TestForward_ClientHasLeft(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var calls atomic.Int64
		w := newWorld(t)
		n := w.add("n1", http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
			if calls.Add(1) > 1 {
				<-r.Context().Done()
			}
		}))
		w.serve(n, 7)
		v := visitAgain(t, n)
		v.send(rawRequest("POST", "/", ""))
		until(t, func() error {
			if calls.Load() < 2 {
				return fmt.Errorf("the instance has not got it")
			}
			return nil
		})
		_ = v.conn.Close()
		until(t, func() error {
			if n := n.gate.requests.Load(); n > 0 {
				return fmt.Errorf("%d requests are under way", n)
			}
			return nil
		})
		n.stop() // all is counted then
		if got := n.figures(t)["hastate_gate_requests_total"]; !strings.Contains(got, `value:"499"`) || calls.Load() != 2 {
			t.Errorf("%s, the instance has got %d requests", got, calls.Load())
		}
	})
}

// The gate that a client has asked decides about another attempt, not the one beside the primary.
func TestForward_PeerDecides(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var calls atomic.Int64
		w := newWorld(t)
		n := w.add("n1", http.HandlerFunc(func(http.ResponseWriter, *http.Request) {
			if calls.Add(1) == 2 {
				panic(http.ErrAbortHandler)
			}
		}))
		w.serve(n, 7)
		v := visitAgain(t, n)
		v.send("GET / HTTP/1.1\r\nHost: h\r\nX-Ha-Group: default\r\nX-Ha-Epoch: 7\r\nX-Ha-Pass: " + n.gate.Pass() + "\r\n\r\n")
		if res := v.receives("GET", ""); res.Header.Get(protocol.HeaderOutcome) != protocol.OutcomeUnknown || calls.Load() != 2 {
			t.Errorf("%s, outcome %q, after %d requests", res.Status, res.Header.Get(protocol.HeaderOutcome), calls.Load()-1)
		}
	})
}

// A request that another instance than the primary beside its gate works on has nothing to do with the lease here: a switchover does not
// wait for it, and the end of the lease does not cut it.
func TestForward_WorkOfOthers(t *testing.T) {
	for name, route := range map[string]Route{"at another node": {}, "as a standby": {Standbys: true}} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				begun, more := make(chan struct{}), make(chan struct{})
				handler := http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
					begun <- struct{}{}
					<-more
					_, _ = io.WriteString(w, "done")
				})
				w := newWorld(t)
				primary, entry := w.add("n1", handler), w.add("n2", handler, func(c *Config) { c.Routes = []Route{route} })
				w.standbys = []string{"n2"}
				connect(t, entry.gate.shared.Peers.Transports, "n1")
				connect(t, entry.gate.server.Transports, entry.instance.Listener.Addr().String())
				w.serve(primary, 7)
				v := visit(t, entry)
				v.send(rawRequest("POST", "/", ""))
				<-begun
				if entry.gate.Running("default") != 0 {
					t.Error("a switchover would wait for it")
				}
				entry.gate.RoleChanged("default", true)
				close(more)
				if got, want := v.receives("POST", "done").Header.Get(protocol.HeaderEpoch), map[bool]string{false: "7"}[route.Standbys]; got != want {
					t.Errorf("it was answered under epoch %q, not %q", got, want)
				}
			})
		})
	}
}

// A free connection to a gate is older than what is known of that now.
func TestForward_ChangedPeer(t *testing.T) {
	for name, peer := range map[string]Peer{"unknown": {}, "with TLS": {Address: "127.0.0.1:1", Certificate: "a"}} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var calls atomic.Int64
				w := newWorld(t)
				primary, entry := w.add("n1", tell("n1", &calls)), w.add("n2", nil)
				connect(t, entry.gate.shared.Peers.Transports, "n1")
				w.peers = map[string]Peer{"n1": peer}
				w.serve(primary, 7)
				v := visit(t, entry)
				v.send(rawRequest("POST", "/", ""))
				until(t, func() error {
					if entry.gate.client.Held() == 0 && calls.Load() == 0 {
						return fmt.Errorf("it does not wait")
					}
					return nil
				})
				if calls.Load() > 0 {
					t.Error("the old connection was used")
				}
				w.mu.Lock()
				w.peers = nil
				w.mu.Unlock()
				w.notify()
				v.receives("POST", "n1 epoch=7 group=default ")
			})
		})
	}
}

// A client gets the headers of an answer when they are there, whatever its body waits for, and its length only once.
func TestHeadersFirst(t *testing.T) {
	eachStep(t, func(t *testing.T, step step) {
		t.Helper()
		more := make(chan struct{})
		handler := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			w.Header().Set("Content-Length", "4")
			_ = http.NewResponseController(w).Flush()
			select {
			case <-more:
			case <-r.Context().Done():
			}
			_, _ = io.WriteString(w, "late")
		})
		_, entry := step.start(t, handler)
		v := visit(t, entry)
		v.send(rawRequest("GET", "/", ""))
		lengths := 0
		for line := ""; line != "\r\n"; {
			var err error
			if line, err = v.in.ReadString('\n'); err != nil {
				t.Fatal(err)
			}
			if strings.HasPrefix(line, "Content-Length:") {
				lengths++
			}
		}
		more <- struct{}{}
		text := make([]byte, 4)
		if _, err := io.ReadFull(v.in, text); err != nil || string(text) != "late" || lengths != 1 {
			t.Errorf("%q, %v, after %d lengths", text, err, lengths)
		}
	})
}

// A host that takes no connection, since it is lost, keeps no request when another primary has replaced it: nothing was sent there.
func TestReplaced_WhileConnecting(t *testing.T) {
	for _, c := range []struct {
		name string
		body int
		grpc bool
	}{{"short", 0, false}, {"long", buffer.SmallBody + 1, false}, {"gRPC", 5, true}} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := newWorld(t)
				n1, n2, entry := w.add("n1", tell("n1", nil)), w.add("n2", tell("n2", nil)), w.add("n3", nil)
				w.serve(n1, 7)
				begun := make(chan struct{}, 9)
				lost := func(dial dialFunc) dialFunc {
					return func(ctx context.Context, network, address string) (net.Conn, error) {
						if !strings.HasPrefix(address, "n1:") {
							return dial(ctx, network, address)
						}
						begun <- struct{}{}
						<-ctx.Done()
						return nil, &net.OpError{Op: "dial", Err: ctx.Err()}
					}
				}
				g := entry.gate
				for _, t := range []*http.Transport{g.shared.Peers.HTTP1.Transport, g.shared.Peers.HTTP2.Transport} {
					t.DialContext = lost(t.DialContext)
				}
				r := httptest.NewRequestWithContext(t.Context(), http.MethodPost, "/", strings.NewReader(strings.Repeat("x", c.body)))
				if c.grpc {
					r.ProtoMajor, r.ProtoMinor = 2, 0
					r.Header.Set("Content-Type", "application/grpc")
				}
				answer, done := httptest.NewRecorder(), make(chan struct{})
				go func() {
					defer close(done)
					g.ServeHTTP(answer, r)
				}()
				<-begun
				w.see("n3", Primary{Node: "n1", Epoch: 7, Exists: true, Silent: true})
				w.awaitRound(entry)
				w.see("n3", Primary{Node: "n2", Epoch: 8, Exists: true})
				w.serve(n2, 8)
				<-done
				if text := answer.Body.String(); answer.Code != http.StatusOK || !strings.HasPrefix(text, "n2 epoch=8 group=default ") {
					t.Errorf("%d %v: %s", answer.Code, answer.Header(), text)
				}
			})
		})
	}
}

// An instance whose lease ends while a request is on its way to it does not get that, nor does one that begins to drain. The next
// primary does, since nothing was done.
func TestLeaseOver_BeforeRequestIsSent(t *testing.T) {
	for _, c := range []struct {
		over bool
		// last look at the lease before it is sent.
		last int64
	}{{true, 1}, {true, 2}, {false, 1}, {false, 2}} {
		t.Run(fmt.Sprintf("over %v, look %d", c.over, c.last), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var calls atomic.Int64
				p := newPausing()
				p.old = c.over // cut is what keeps it back then
				w := newWorld(t)
				n := w.add("n1", tell("n1", &calls), p.in)
				if c.last == 1 {
					connect(t, n.gate.server.Transports, n.instance.Listener.Addr().String())
				}
				w.serve(n, 7)
				v := visit(t, n)
				p.next.Store(c.last)
				v.send(rawRequest("POST", "/", ""))
				<-p.here
				n.hold(0, c.over)
				close(p.onward)
				until(t, func() error {
					if n.gate.client.Held() == 0 && calls.Load() == 0 {
						return fmt.Errorf("it does not wait")
					}
					return nil
				})
				w.serve(n, 8)
				v.receives("POST", "n1 epoch=8 group=default ")
			})
		})
	}
}

// Requests count as soon as the gate works on them.
func TestRequests_CountedAtOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newPausing()
		w := newWorld(t)
		n := w.add("n1", echo, p.in, func(cfg *Config) { cfg.Limits.Requests = 1 })
		connect(t, n.gate.server.Transports, n.instance.Listener.Addr().String())
		w.serve(n, 7)
		first, second := visit(t, n), visit(t, n)
		p.next.Store(1)
		first.send(rawRequest("GET", "/1", ""))
		<-p.here
		second.send(rawRequest("GET", "/2", ""))
		res, err := http.ReadResponse(second.in, nil)
		close(p.onward)
		if err != nil || res.StatusCode != http.StatusServiceUnavailable {
			t.Errorf("a request too many: %v, %v", res, err)
		}
		first.receives("GET", "GET /1 0")
	})
}

// A request is one, however many attempts it takes.
func TestRequests_SecondAttempt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var calls atomic.Int64
		w := newWorld(t)
		n := w.add("n1", http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if calls.Add(1) == 1 {
				panic(http.ErrAbortHandler)
			}
			echo(w, r)
		}), func(cfg *Config) { cfg.Limits.Requests = 1 })
		w.serve(n, 7)
		v := visit(t, n)
		v.send(rawRequest("GET", "/", ""))
		v.receives("GET", "GET / 0")
	})
}

// A small request that is still on its way is nothing that a switchover has to wait for, and it goes to the next primary.
func TestSwitchover_HalfBody(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		n1, n2 := w.add("n1", tell("n1", nil)), w.add("n2", tell("n2", nil))
		w.serve(n1, 7)
		connect(t, n1.gate.server.Transports, n1.instance.Listener.Addr().String())
		v := visit(t, n1)
		v.send("POST / HTTP/1.1\r\nHost: h\r\nContent-Length: 10\r\n\r\n01234")
		until(t, func() error {
			if n1.gate.requests.Load() != 1 {
				return errors.New("the request is not there yet")
			}
			return nil
		})
		n1.hold(0, false)
		wait.Holds(t, 50*time.Millisecond, n1.rests)
		n1.gate.Cut("default")
		w.serve(n2, 8)
		v.send("56789")
		v.receives("POST", "n2 epoch=8 group=default 0123456789")
	})
}
