// SPDX-License-Identifier: Apache-2.0

package clientside_test

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hastate/hastate/internal/gate/attempts"
	"github.com/hastate/hastate/internal/gate/buffer"
	"github.com/hastate/hastate/internal/gate/proxy"
	"github.com/hastate/hastate/internal/gate/routing"
	"github.com/hastate/hastate/internal/gate/serverside"
	"github.com/hastate/hastate/internal/testutil/gatetest"
	"github.com/hastate/hastate/internal/testutil/wait"
)

// A host that takes no connection, since it is lost, keeps no request when another primary has
// replaced it: nothing was sent there.
func TestReplaced_WhileConnecting(t *testing.T) {
	for _, c := range []struct {
		name string
		body int
		grpc bool
	}{{"short", 0, false}, {"long", buffer.SmallBody + 1, false}, {"gRPC", 5, true}} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := gatetest.NewWorld(t)
				n1, n2, entry := w.Add("n1", gatetest.Tell("n1", nil)), w.Add("n2", gatetest.Tell("n2", nil)), w.Add(
					"n3",
					nil,
				)
				w.Serve(n1, 7)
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
				g := entry.Gate
				for _, t := range []*http.Transport{
					entry.Shared.Peers.HTTP1.Transport, entry.Shared.Peers.HTTP2.Transport,
				} {
					t.DialContext = lost(t.DialContext)
				}
				r := httptest.NewRequestWithContext(t.Context(), http.MethodPost, "/",
					strings.NewReader(strings.Repeat("x", c.body)))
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
				w.See("n3", routing.Primary{Node: "n1", Epoch: 7, Exists: true, Silent: true})
				w.AwaitRound(entry)
				w.See("n3", routing.Primary{Node: "n2", Epoch: 8, Exists: true})
				w.Serve(n2, 8)
				<-done
				text := answer.Body.String()
				if answer.Code != http.StatusOK || !strings.HasPrefix(text, "n2 epoch=8 group=default ") {
					t.Errorf("%d %v: %s", answer.Code, answer.Header(), text)
				}
			})
		})
	}
}

type dialFunc = func(ctx context.Context, network, address string) (net.Conn, error)

// slow is a view of a cluster whose answer waits for a disk.
type slow struct {
	routing.Cluster
	gatetest.Parts
	asked, disk chan struct{}
}

func (s *slow) Primary(string) routing.Primary {
	close(s.asked)
	<-s.disk
	return routing.Primary{}
}

// The end of a lease does not wait for what the gate asks the state.
func TestAbandon_HoldsNobodyUp(t *testing.T) {
	view := &slow{asked: make(chan struct{}), disk: make(chan struct{})}
	g, err := proxy.New(
		proxy.Config{Node: "n2", Cluster: view, Instances: []serverside.Instance{{Group: "g"}}},
	)
	if err != nil {
		t.Fatal(err)
	}
	view.StartAttempt(t, attempts.Server{Node: "n1"})
	var asking, told sync.WaitGroup
	asking.Go(func() { view.ClientSide.Check(time.Now()) })
	<-view.asked
	done := make(chan struct{})
	told.Go(func() {
		g.RoleChanged("g", true)
		close(done)
	})
	select {
	case <-done:
	case <-time.After(gatetest.Patience):
		t.Error("it waits for the state")
	}
	close(view.disk)
	asking.Wait()
	told.Wait()
}

// A host that hangs never says that a request is lost.
func TestReplaced_CutsWhatHangs(t *testing.T) {
	for _, free := range []int{0, 3} {
		t.Run(fmt.Sprintf("%d free connections", free), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { replaced(t, free) })
		})
	}
}

func replaced(t *testing.T, free int) {
	t.Helper()
	w := gatetest.NewWorld(t)
	hung := w.Add("n1", http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/begun" {
			_, _ = io.WriteString(w, "some")
			_ = http.NewResponseController(w).Flush()
		}
		<-r.Context().Done()
	}))
	next, entry := w.Add("n2", gatetest.Tell("n2", nil)), w.Add("n3", nil)
	if free > 0 {
		entry.ConnectPeer(t, "n1")
	}
	w.Serve(hung, 7)
	type result struct {
		code int
		text string
		err  error
	}
	results := map[string]chan result{}
	for _, path := range []string{"/begun", "/silent", "/again"} {
		results[path] = make(chan result, 1)
		go func() {
			method := map[bool]string{true: "GET", false: "POST"}[path == "/again"]
			res, text, err := gatetest.TryAsk(t, entry, method, path, "")
			code := 0
			if res != nil {
				code = res.StatusCode
			}
			results[path] <- result{code, text, err}
		}()
	}
	gatetest.Until(t, gatetest.Equals("attempts", func() int64 {
		return int64(entry.Shared.Attempts.Count(attempts.Server{Group: "default", Node: "n1"}).Leased)
	}, 3))
	// The others hear nothing of the hung node, and grant the group; it hears nothing of that.
	w.See("n1", routing.Primary{Node: "n1", Epoch: 7, Exists: true})
	w.See("n3", routing.Primary{Node: "n1", Epoch: 7, Exists: true, Silent: true})
	w.AwaitRound(entry)
	next.Hold(9, false)
	w.See("n2", routing.Primary{Node: "n2", Epoch: 9, Exists: true})
	w.See("n3", routing.Primary{Node: "n2", Epoch: 9, Exists: true})
	if r := <-results["/begun"]; r.err == nil {
		t.Errorf("a begun answer ends as if it were whole: %+v", r)
	}
	r := <-results["/silent"]
	if r.code != http.StatusBadGateway || !strings.Contains(r.text, "may have had an effect") {
		t.Errorf("a request without an answer: %+v", r)
	}
	if r := <-results["/again"]; !strings.HasPrefix(r.text, "n2 epoch=9") {
		t.Errorf("a request that can be repeated: %+v", r)
	}
}

// The group is vacant during each reload of its primary, also after the epoch of a stream has passed.
func TestReloads_KeepAQuietStream(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := gatetest.NewWorld(t)
		primary := w.Add("n1", http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			_, _ = io.WriteString(w, "some")
			_ = http.NewResponseController(w).Flush()
			<-r.Context().Done()
		}))
		entry := w.Add("n2", nil)
		w.Serve(primary, 7)
		ended := make(chan error, 1)
		go func() {
			_, _, err := gatetest.TryAsk(t, entry, "POST", "/", "")
			ended <- err
		}()
		see := func(seen routing.Primary, duration time.Duration) {
			seen.Exists = true
			w.See("n2", seen)
			wait.Elapse(duration)
		}

		wait.Elapse(time.Second)
		for epoch := uint64(7); epoch < 10; epoch++ {
			see(routing.Primary{Node: "n1", Holder: "n1", Epoch: epoch, Silent: true}, time.Second)
			see(routing.Primary{Epoch: epoch}, 2*time.Second)
			if len(ended) > 0 {
				t.Fatalf("the stream has ended after epoch %d: %v", epoch, <-ended)
			}
		}

		// The watcher may see nothing of another node's epoch but its end.
		see(routing.Primary{Epoch: 10}, 2*time.Second)
		if len(ended) == 0 {
			t.Error("the stream has outlived another node's epoch")
		}
	})
}

// A gate of which its node hears nothing for a while, but that answers, gets the requests.
func TestSilentHost_Answers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := gatetest.NewWorld(t)
		primary, entry := w.Add("n1", gatetest.Tell("n1", nil)), w.Add("n2", nil)
		w.Serve(primary, 7)
		w.See("n2", routing.Primary{Node: "n1", Epoch: 7, Exists: true, Silent: true})
		for range 2 {
			_, text := gatetest.Ask(t, entry, "POST", "/", "x")
			if text != "n1 epoch=7 group=default x" || entry.Held() > 0 {
				t.Error(text)
			}
		}
	})
}

// A request is not lost with a host of which nothing is heard: a connection from better days would
// take it, and never answer.
func TestSilentHost_GetsNothing(t *testing.T) {
	for _, c := range []struct {
		name, path string
		// hangs: new connections are taken, too.
		hangs bool
	}{{"lost", "/", false}, {"lost, by way of net/http", "/%20", false}, {"hangs", "/", true}} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				l := gatetest.Listen(t)
				w := gatetest.NewWorld(t)
				w.SetPeers(map[string]routing.Peer{"n1": {Address: l.Addr().String()}})
				next, entry := w.Add("n2", gatetest.Tell("n2", nil)), w.Add("n3", nil)
				accepted := make(chan net.Conn, 1)
				go func() {
					if conn, err := l.Accept(); err == nil {
						_, _ = http.ReadRequest(bufio.NewReader(conn))
						_, _ = io.WriteString(conn, "HTTP/1.1 204 No Content\r\n\r\n")
						accepted <- conn
					}
				}()
				entry.ConnectPeer(t, "n1")
				old := <-accepted
				defer old.Close()
				if c.hangs {
					defer l.Close()
				} else {
					l.Close()
				}
				w.See("n3", routing.Primary{Node: "n1", Epoch: 7, Exists: true, Silent: true})
				v := gatetest.Visit(t, entry)
				v.Send(gatetest.RawRequest("POST", c.path, "x"))
				gatetest.Until(t, func() error {
					if entry.Held() == 0 {
						return fmt.Errorf("it does not wait for another primary")
					}
					return nil
				})
				next.Hold(8, false)
				w.See("n3", routing.Primary{Node: "n2", Epoch: 8, Exists: true})
				v.Receives("POST", "n2 epoch=8 group=default x")
			})
		})
	}
}
