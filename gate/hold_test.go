// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc/codes"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/status"

	"github.com/hastate/hastate/gate/internal/attempts"
	"github.com/hastate/hastate/gate/internal/buffer"
	"github.com/hastate/hastate/gate/internal/upstream"
)

func TestHold_UntilSomebodyServes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		n1, entry := w.add("n1", tell("n1", nil)), w.add("n2", nil)
		answers := make(chan string, 20)
		for i := range 20 {
			go func() {
				_, text, err := tryAsk(t, []*node{n1, entry}[i%2], "POST", "/", "held")
				answers <- fmt.Sprint(text, err)
			}()
		}
		until(t, func() error {
			if n := n1.gate.client.Held() + entry.gate.client.Held(); n != 20 {
				return fmt.Errorf("%d are held", n)
			}
			return nil
		})
		w.serve(n1, 7)
		for range 20 {
			if got := <-answers; got != "n1 epoch=7 group=default held<nil>" {
				t.Error(got)
			}
		}
		if n := n1.gate.client.Held() + n1.gate.shared.Kept.Load() + entry.gate.client.Held() + entry.gate.shared.Kept.Load(); n != 0 {
			t.Errorf("%d requests or bytes are still held", n)
		}
	})
}

// Who reads the answer learns which group it was, and that its name may be wrong.
func TestHold_NoSuchGroup(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		n := w.add("n1", nil, func(c *Config) { c.Group, c.Limits = "chatt", Limits{HoldTime: time.Millisecond} })
		w.see("n1", Primary{})
		if res, text := ask(t, n, "GET", "/", ""); res.StatusCode != 503 || !strings.Contains(text, `group \"chatt\": no node has a model server of this group`) {
			t.Errorf("%d %s", res.StatusCode, text)
		}
	})
}

// Orders to a model server, such as Demote, are not for clients; who means the API of the node learns where that is.
func TestGate_IsNotTheAPI(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		n := w.add("n1", tell("n1", nil))
		w.serve(n, 7)
		conn := dialGRPC(t, n)
		for _, method := range []string{"/hastate.v1.InstanceService/Demote", "/hastate.v1.ClusterService/Status", "/chat/hastate.v1.InstanceService/Demote"} {
			err := conn.Invoke(t.Context(), method, &healthpb.HealthCheckRequest{}, &healthpb.HealthCheckResponse{})
			if status.Code(err) != codes.InvalidArgument || !strings.Contains(err.Error(), "this port is the gate") {
				t.Errorf("%s: %v", method, err)
			}
			if res, text := ask(t, n, http.MethodPost, method, ""); res.StatusCode != http.StatusBadRequest || !strings.Contains(text, "this port is the gate") {
				t.Errorf("%s over HTTP/1.1: %d %s", method, res.StatusCode, text)
			}
		}
	})
}

// After the limits each client is answered in its dialect.
func TestHold_CountLimit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		n := w.add("n1", tell("n1", nil), func(c *Config) { c.Limits = Limits{Held: 1, HoldTime: patienceOfTests} })
		first := make(chan error, 1)
		go func() {
			_, _, err := tryAsk(t, n, "POST", "/v1/chat/completions", "")
			first <- err
		}()
		until(t, func() error {
			if n.gate.client.Held() != 1 {
				return fmt.Errorf("%d are held", n.gate.client.Held())
			}
			return nil
		})
		res, text := ask(t, n, "POST", "/v2/models/m/infer", "")
		var plain struct{ Error string }
		if err := json.Unmarshal([]byte(text), &plain); err != nil || res.StatusCode != 503 || res.Header.Get("Retry-After") == "" || !strings.Contains(plain.Error, "too many requests are already waiting") {
			t.Errorf("beyond the count: %d %v %q, %v", res.StatusCode, res.Header, text, err)
		}
		w.serve(n, 7)
		if err := <-first; err != nil {
			t.Errorf("the held request: %v", err)
		}
	})
}

func TestHold_Limits(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		n := w.add("n1", tell("n1", nil), func(c *Config) { c.Limits = Limits{HoldTime: 300 * time.Millisecond} })
		res, text := ask(t, n, "POST", "/v1/chat/completions", "")
		got := fmt.Sprint(res.StatusCode, res.Header.Get("Retry-After"), text)
		var openAI struct {
			Error struct{ Message, Type, Code string }
		}
		if body, ok := strings.CutPrefix(got, "5031"); !ok || json.Unmarshal([]byte(body), &openAI) != nil || !strings.Contains(openAI.Error.Message, "the request was not processed, try again") || openAI.Error.Type != "server_error" {
			t.Errorf("beyond the time: %q", got)
		}
		conn := dialGRPC(t, n)
		_, err := healthpb.NewHealthClient(conn).Check(t.Context(), &healthpb.HealthCheckRequest{})
		if status.Code(err) != codes.Unavailable || !strings.Contains(err.Error(), `no response from the primary of group "default"`) {
			t.Errorf("gRPC: %v", err)
		}
		if res, text := ask(t, n, "GET", "/", "", "X-HA-Group", "nobody"); res.StatusCode != 503 {
			t.Errorf("a group without a primary: %d %q", res.StatusCode, text)
		}
		w.see("n1", Primary{})
		if res, text := ask(t, n, "GET", "/", "", "X-HA-Group", "nobody"); res.StatusCode != 404 || strings.Contains(text, "primary") {
			t.Errorf("a group that does not exist: %d %q", res.StatusCode, text)
		}
		if res, text := ask(t, n, "GET", "/v1/models", "", "X-HA-Group", "nobody"); res.StatusCode != 404 || strings.Contains(text, "primary") {
			t.Errorf("a group that does not exist, in the OpenAI API: %d %q", res.StatusCode, text)
		}
	})
}

// While a cluster begins there is no group yet. Requests wait for it, unless they name one that nobody here has.
func TestHold_GroupThatBegins(t *testing.T) {
	for _, c := range []struct {
		node    string
		headers []string
	}{{"n1", nil}, {"n1", []string{"X-HA-Group", "default"}}, {"n2", nil}} {
		t.Run(fmt.Sprint(c), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := newWorld(t)
				w.add("n1", tell("n1", nil))
				w.add("n2", nil)
				w.primary = Primary{}
				n := w.nodes[c.node]
				answer := make(chan string, 1)
				go func() {
					_, text, err := tryAsk(t, n, "POST", "/", "", c.headers...)
					answer <- fmt.Sprint(text, err)
				}()
				until(t, func() error {
					if n.gate.client.Held() == 0 && len(answer) == 0 {
						return fmt.Errorf("it does not wait")
					}
					return nil
				})
				w.serve(w.nodes["n1"], 7)
				if got := <-answer; got != "n1 epoch=7 group=default <nil>" {
					t.Error(got)
				}
			})
		})
	}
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
	}{{"POST", "", false}, {"PATCH", "", false}, {"POST", "k1", true}, {"PUT", "", true}, {"DELETE", "", true}, {"GET", "", true}} {
		t.Run(c.method+c.key, func(t *testing.T) {
			var calls atomic.Int64
			twoSteps(t, breaking(&calls), func(t *testing.T, _, entry *node) {
				t.Helper()
				calls.Store(0)
				var headers []string
				if c.key != "" {
					headers = []string{"Idempotency-Key", c.key}
				}
				res, text := ask(t, entry, c.method, "/", "content", headers...)
				if c.again && (res.StatusCode != 200 || text != "content" || calls.Load() != 2) {
					t.Errorf("%d %q after %d calls", res.StatusCode, text, calls.Load())
				}
				if !c.again && (res.StatusCode != 502 || !strings.Contains(text, "may have had an effect") || calls.Load() != 1) {
					t.Errorf("%d %q after %d calls", res.StatusCode, text, calls.Load())
				}
			}, retryAtOnce)
		})
	}
}

// A port that refuses has not seen the request: the next primary gets it, whatever it is.
func TestRetry_RefusedConnection(t *testing.T) {
	twoSteps(t, tell("n1", nil), func(t *testing.T, primary, entry *node) {
		t.Helper()
		next := primary.w.add("n9", tell("n9", nil))
		primary.instance.CloseClientConnections()
		primary.instance.Close()
		answer := make(chan string, 1)
		go func() {
			_, text, err := tryAsk(t, entry, "POST", "/", "content")
			answer <- fmt.Sprint(text, err)
		}()
		until(t, func() error {
			if entry.gate.client.Held() != 1 {
				return fmt.Errorf("%d are held", entry.gate.client.Held())
			}
			return nil
		})
		primary.w.serve(next, 9)
		if got := <-answer; got != "n9 epoch=9 group=default content<nil>" {
			t.Error(got)
		}
	})
}

// A body that is too large to be kept waits until a gate has taken the request.
func TestRetry_LargeBody(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		n1 := w.add("n1", http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			n, err := io.Copy(io.Discard, r.Body)
			fmt.Fprint(w, n, err, r.Header.Get("Expect"))
		}))
		entry := w.add("n2", nil, func(c *Config) { c.Limits.KeptBody = 1000 })
		w.serve(n1, 7)
		w.see("n2", Primary{Node: "n1", Epoch: 6, Exists: true})
		answer := make(chan string, 1)
		go func() {
			_, text, err := tryAsk(t, entry, "POST", "/", strings.Repeat("x", 5<<20))
			answer <- fmt.Sprint(text, err)
		}()
		until(t, func() error {
			if entry.gate.client.Held() != 1 {
				return fmt.Errorf("%d are held", entry.gate.client.Held())
			}
			return nil
		})
		w.see("n2", Primary{Node: "n1", Epoch: 7, Exists: true})
		if got := <-answer; got != "5242880 <nil><nil>" && got != "5242880<nil><nil>" {
			t.Error(got)
		}
		if kept := entry.gate.shared.Kept.Load(); kept != 0 {
			t.Errorf("%d bytes are kept", kept)
		}
	})
}

func TestBody_SentAgain(t *testing.T) {
	var budget atomic.Int64
	b := &buffer.Body{Source: strings.NewReader("0123456789"), MaxBody: 8, MaxInUse: 100, InUse: &budget}
	read := func(a io.ReadCloser, n int) string {
		t.Helper()
		p := make([]byte, n)
		got, err := io.ReadFull(a, p)
		if err != nil {
			return err.Error()
		}
		return string(p[:got])
	}
	first, _ := b.NewReader()
	if got := read(first, 4); got != "0123" || budget.Load() != 8 {
		t.Fatalf("%q, %d are kept", got, budget.Load())
	}
	_ = first.Close()
	if _, err := first.Read(make([]byte, 1)); err == nil {
		t.Error("a closed attempt reads on")
	}
	second, _ := b.NewReader()
	if got := read(second, 7); got != "0123456" {
		t.Fatalf("%q", got)
	}
	// More than the limit: this attempt goes on, there is no other.
	if got := read(second, 3); got != "789" || b.Replayable() || budget.Load() != 0 {
		t.Errorf("%q, again %v, %d are kept", got, b.Replayable(), budget.Load())
	}
	if _, err := b.NewReader(); err == nil {
		t.Error("another attempt without a whole body")
	}
	// Together they keep no more than the budget.
	budget.Store(98)
	b = &buffer.Body{Source: strings.NewReader("0123456789"), MaxBody: 8, MaxInUse: 100, InUse: &budget}
	third, _ := b.NewReader()
	if got := read(third, 4); got != "0123" || b.Replayable() || budget.Load() != 98 {
		t.Errorf("%q, again %v, %d are kept", got, b.Replayable(), budget.Load())
	}
	// When the answer has begun nothing is kept.
	budget.Store(0)
	b = &buffer.Body{Source: strings.NewReader("0123456789"), MaxBody: 100, MaxInUse: 100, InUse: &budget}
	fourth, _ := b.NewReader()
	read(fourth, 5)
	b.Release()
	if b.Kept != nil || budget.Load() != 0 || read(fourth, 5) != "56789" || budget.Load() != 0 {
		t.Errorf("%q is kept, %d counted", b.Kept, budget.Load())
	}
}

func TestRequests_Limit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		n := w.add("n1", streaming(nil), func(c *Config) { c.Limits.Requests = 1 })
		w.serve(n, 7)
		open(t, n)
		if res, text := ask(t, n, "POST", "/", ""); res.StatusCode != 503 || !strings.Contains(text, "too many requests in progress") {
			t.Errorf("%d %q", res.StatusCode, text)
		}
	})
}

func TestFailed_DialIsNotStarted(t *testing.T) {
	if f := upstream.Failure(fmt.Errorf("x: %w", &net.OpError{Op: "dial"})); f.Started {
		t.Error("a refused connection counts as started")
	}
	if f := upstream.Failure(&net.OpError{Op: "read"}); !f.Started {
		t.Error("a broken connection counts as not started")
	}
}

// slow is a view of a cluster whose answer waits for a disk.
type slow struct {
	Cluster
	asked, disk chan struct{}
}

func (s slow) Primary(string) Primary {
	close(s.asked)
	<-s.disk
	return Primary{}
}

// The end of a lease does not wait for what the gate asks the state.
func TestAbandon_HoldsNobodyUp(t *testing.T) {
	view := slow{asked: make(chan struct{}), disk: make(chan struct{})}
	g, err := New(Config{Node: "n2", Cluster: view, Instances: []Instance{{Group: "g"}}})
	if err != nil {
		t.Fatal(err)
	}
	startAttempt(t, g, attempts.Server{Node: "n1"})
	var asking, told sync.WaitGroup
	asking.Go(func() { g.client.Check(time.Now()) })
	<-view.asked
	done := make(chan struct{})
	told.Go(func() {
		g.RoleChanged("g", true)
		close(done)
	})
	select {
	case <-done:
	case <-time.After(patienceOfTests):
		t.Error("it waits for the state")
	}
	close(view.disk)
	asking.Wait()
	told.Wait()
}

// A stream that was held at its start may need the whole hold time again in a planned move.
func TestHold_AResponseRenewsTheHoldTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		n := w.add("n1", http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if r.URL.Path == "/events" {
				_ = http.NewResponseController(w).Flush()
				<-r.Context().Done()
			}
		}))
		w.serve(nil, 1)
		responses := make(chan *http.Response, 1)
		go func() {
			req, _ := http.NewRequestWithContext(t.Context(), "GET", "http://"+n.address+"/events", nil)
			res, _ := browser(t).Do(req) //nolint:bodyclose // it is closed below
			responses <- res
		}()
		until(t, equals("held", n.gate.client.Held, 1))
		w.serve(n, 2)
		res := <-responses
		if res == nil || res.StatusCode != http.StatusOK {
			t.Fatalf("response: %v", res)
		}
		defer res.Body.Close()
		if held := private[attempts.Budget](n.gate.shared.Attempts.At(localServer)[0].Request.Owner, "budget").State().Held; held != 0 {
			t.Errorf("%v of the hold time are spent", held)
		}
	})
}
