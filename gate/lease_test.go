// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hastate/hastate/gate/internal/attempts"
	"github.com/hastate/hastate/gate/internal/exchange"
	"github.com/hastate/hastate/gate/internal/protocol"
)

// tell answers with what the instance was shown.
func tell(name string, calls *atomic.Int64) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if calls != nil {
			calls.Add(1)
		}
		w.Header().Set("X-HA-Epoch", "999")
		w.Header().Set("X-HA-Outcome", "not-started")
		body, _ := io.ReadAll(r.Body)
		fmt.Fprintf(w, "%s epoch=%s group=%s %s", name, r.Header.Get("X-HA-Epoch"), r.Header.Get("X-HA-Group"), body)
	})
}

func TestEpoch_IsStampedAndAnswered(t *testing.T) {
	twoSteps(t, tell("n1", nil), func(t *testing.T, _, entry *node) {
		t.Helper()
		// What an instance says in the name of a gate reaches nobody.
		res, text := ask(t, entry, "POST", "/", "hello", "X-HA-Epoch", "3")
		if text != "n1 epoch=7 group=default hello" || res.Header.Get("X-HA-Epoch") != "7" || res.Header.Get("X-HA-Outcome") != "" {
			t.Errorf("%q, %v", text, res.Header)
		}
	})
}

// A gate that is behind asks the old primary, or the new one under the old epoch: both refuse, and it
// looks again.
func TestEpoch_StaleIsRefused(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		var old, next atomic.Int64
		n1, n2, entry := w.add("n1", tell("n1", &old)), w.add("n2", tell("n2", &next)), w.add("n3", nil)
		w.serve(n2, 9)
		for name, stale := range map[string]Primary{
			"the old primary":               {Node: "n1", Epoch: 7, Exists: true},
			"the new one, by the old epoch": {Node: "n2", Epoch: 7, Exists: true},
			"by an epoch that is not yet":   {Node: "n2", Epoch: 11, Exists: true},
		} {
			before := next.Load()
			w.see("n3", stale)
			answer := make(chan string, 1)
			go func() {
				_, text, err := tryAsk(t, entry, "POST", "/", name)
				answer <- fmt.Sprint(text, err)
			}()
			until(t, func() error {
				if entry.gate.client.Held() == 0 {
					return fmt.Errorf("%s: nothing is held, %d answers", name, len(answer))
				}
				return nil
			})
			if old.Load() != 0 || next.Load() != before {
				t.Errorf("%s: an instance has got a request with a stale epoch", name)
			}
			w.see("n3", Primary{Node: "n2", Epoch: 9, Exists: true})
			if got, want := <-answer, "n2 epoch=9 group=default "+name+"<nil>"; got != want {
				t.Errorf("%s: %q, want %q", name, got, want)
			}
		}
		// The clock of the old one says that its lease is valid, the state that another has a newer epoch.
		n1.hold(7, false)
		if _, text := ask(t, n1, "GET", "/", ""); !strings.HasPrefix(text, "n2 epoch=9") {
			t.Errorf("the old primary's gate: %q", text)
		}
	})
}

// Nobody but a gate can say what X-HA- headers say.
func TestStrangers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		shown := make(chan http.Header, 1)
		n := w.add("n1", http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) { shown <- r.Header }))
		entry := w.add("n2", nil)
		w.serve(n, 7)
		for _, at := range []*node{n, entry} {
			if res, text := ask(t, at, "GET", "/", "", "X-HA-Epoch", "8", "X_HA_Epoch", "8", "x-ha-other", "1", "X-Forwarded-Proto", "gopher", "X-Forwarded-For", "1.2.3.4"); res.StatusCode != http.StatusOK {
				t.Fatalf("%d %q", res.StatusCode, text)
			}
			h := <-shown
			for name, values := range h {
				if protocol.IsGateHeader(name) && name != protocol.HeaderEpoch && name != protocol.HeaderGroup && name != protocol.HeaderRequestID || len(values) != 1 {
					t.Errorf("the instance is shown %s: %q", name, values)
				}
			}
			if h.Get(protocol.HeaderEpoch) != "7" || h.Get("X-Forwarded-Proto") != "http" || h.Get("X-Forwarded-For") != "1.2.3.4, 127.0.0.1" || h.Get("X-Forwarded-Host") != at.address {
				t.Errorf("the instance is shown %v", h)
			}
		}
		// With a wrong pass nothing is believed, and nothing done.
		res, _ := ask(t, n, "GET", "/", "", "X-HA-Pass", "guess", "X-HA-Epoch", "7", "X-HA-Group", "default")
		if res.Header.Get(protocol.HeaderOutcome) != protocol.OutcomeNotStarted || len(shown) != 0 {
			t.Errorf("a wrong pass: %d %v", res.StatusCode, res.Header)
		}
	})
}

// streaming sends an event, and more until the client is gone or stop is closed.
func streaming(stop <-chan struct{}) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", "text/event-stream")
		tick := time.NewTicker(5 * time.Millisecond)
		defer tick.Stop()
		for {
			_, _ = io.WriteString(w, "data: x\n\n")
			_ = http.NewResponseController(w).Flush()
			select {
			case <-tick.C:
			case <-r.Context().Done():
				return
			case <-stop:
				_, _ = io.WriteString(w, "data: [DONE]\n\n")
				return
			}
		}
	})
}

// open begins a streamed answer and reads its first event.
func open(t *testing.T, n *node) (*http.Response, func() string) {
	t.Helper()
	req, err := http.NewRequestWithContext(t.Context(), http.MethodPost, "http://"+n.address+"/v1/chat/completions", strings.NewReader("{}"))
	if err != nil {
		t.Fatal(err)
	}
	res, err := browser(t).Do(req)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { res.Body.Close() })
	next := lines(t, res.Body)
	if got := next(); got != "data: x" {
		t.Fatal(got)
	}
	return res, next
}

func TestLeaseOver_CutsAndCloses(t *testing.T) {
	twoSteps(t, streaming(nil), func(t *testing.T, primary, entry *node) {
		t.Helper()
		res, _ := open(t, entry)
		primary.w.serve(nil, 8)
		text, err := io.ReadAll(res.Body)
		if err == nil {
			t.Error("the stream ends as if it were whole")
		}
		if got := string(text); strings.Count(got, "data: {") != 1 || !strings.HasSuffix(got, "\n\n") || !strings.Contains(got, `{"error":{"code":"primary_unavailable"`) {
			t.Errorf("the last event does not say why: %q", got[max(0, len(got)-300):])
		}
		if err := primary.gate.Drained(t.Context(), "default"); err != nil {
			t.Error(err)
		}
	})
}

// Who is cut by a planned change must not be told that a primary was lost.
func TestDrainIsOver_SaysWhatItWas(t *testing.T) {
	twoSteps(t, streaming(nil), func(t *testing.T, primary, entry *node) {
		t.Helper()
		res, _ := open(t, entry)
		primary.gate.Cut("default")
		primary.w.serve(nil, 8) // the lease ends soon after
		text, err := io.ReadAll(res.Body)
		got := string(text)
		if err == nil || strings.Count(got, "data: {") != 1 || !strings.Contains(got, "stream aborted: "+exchange.ErrDrained.Error()+`"`) || strings.Contains(got, protocol.DrainedEvent) {
			t.Errorf("%v, %q", err, got[max(0, len(got)-300):])
		}
	})
}

// A host that was suspended sends what it was about to send, and gets answers, when its lease is long over. Its
// clients get none of them, even if its gate has not been told yet.
func TestLeaseOver_WhileSuspended(t *testing.T) {
	eachStep(t, func(t *testing.T, step step) {
		t.Helper()
		begun, goOn := make(chan struct{}), make(chan struct{})
		handler := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			switch r.URL.Path {
			case "/short":
				return
			case "/stream":
				w.Header().Set("Content-Length", "10")
				_, _ = io.WriteString(w, "early")
				_ = http.NewResponseController(w).Flush()
			default:
				begun <- struct{}{}
			}
			<-goOn
			_, _ = io.WriteString(w, "stale")
		})
		primary, entry := step.start(t, handler)
		lapse := func() {
			primary.mu.Lock()
			primary.epoch, primary.held = 0, 0
			primary.mu.Unlock()
			goOn <- struct{}{}
		}
		for _, epoch := range []uint64{8, 9} {
			got := make(chan string, 1)
			go func() {
				_, text, err := tryAsk(t, entry, "POST", "/", "{}")
				got <- fmt.Sprint(text, err)
			}()
			<-begun
			lapse()
			if text := <-got; !strings.Contains(text, "the primary's lease expired") || strings.Contains(text, "stale") {
				t.Errorf("the client got %q", text)
			}
			primary.w.serve(primary, epoch)
			ask(t, entry, "GET", "/short", "") // the next one has a connection to the instance
		}
		res, err := browser(t).Get("http://" + entry.address + "/stream")
		if err != nil {
			t.Fatal(err)
		}
		defer res.Body.Close()
		early := make([]byte, 5)
		if _, err := io.ReadFull(res.Body, early); err != nil {
			t.Fatal(err)
		}
		lapse()
		if text, err := io.ReadAll(res.Body); err == nil || len(text) > 0 {
			t.Errorf("after %q the client got %q, %v", early, text, err)
		}
	})
}

func TestSwitchover_FinishesAndHolds(t *testing.T) {
	eachStep(t, func(t *testing.T, step step) {
		t.Helper()
		stop := make(chan struct{})
		primary, entry := step.start(t, streaming(stop))
		other := primary.w.add("n9", tell("n9", nil))
		res, _ := open(t, entry)
		primary.hold(0, false) // it drains
		short, cancel := context.WithTimeout(t.Context(), 20*time.Millisecond)
		defer cancel()
		if err := primary.gate.Drained(short, "default"); err == nil {
			t.Fatal("it is drained while a stream runs")
		}
		answer := make(chan string, 1)
		go func() {
			_, text, err := tryAsk(t, entry, "POST", "/", "new")
			answer <- fmt.Sprint(text, err)
		}()
		until(t, func() error {
			if entry.gate.client.Held() != 1 {
				return fmt.Errorf("%d requests are held", entry.gate.client.Held())
			}
			return nil
		})
		stop <- struct{}{}
		if text, err := io.ReadAll(res.Body); err != nil || !strings.HasSuffix(string(text), "data: [DONE]\n\n") {
			t.Errorf("the running stream: %q, %v", text, err)
		}
		if err := primary.gate.Drained(t.Context(), "default"); err != nil {
			t.Fatal(err)
		}
		primary.w.serve(other, 12)
		if got := <-answer; got != "n9 epoch=12 group=default new<nil>" {
			t.Errorf("the held request: %q", got)
		}
	})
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
	w := newWorld(t)
	hung := w.add("n1", http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/begun" {
			_, _ = io.WriteString(w, "some")
			_ = http.NewResponseController(w).Flush()
		}
		<-r.Context().Done()
	}))
	next, entry := w.add("n2", tell("n2", nil)), w.add("n3", nil)
	if free > 0 {
		connect(t, entry.gate.shared.Peers.Transports, "n1")
	}
	w.serve(hung, 7)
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
			res, text, err := tryAsk(t, entry, method, path, "")
			code := 0
			if res != nil {
				code = res.StatusCode
			}
			results[path] <- result{code, text, err}
		}()
	}
	until(t, equals("attempts", func() int64 {
		return int64(entry.gate.shared.Attempts.Count(attempts.Server{Group: "default", Node: "n1"}).Leased)
	}, 3))
	// The others hear nothing of the hung node, and grant the group; it hears nothing of that.
	w.see("n1", Primary{Node: "n1", Epoch: 7, Exists: true})
	w.see("n3", Primary{Node: "n1", Epoch: 7, Exists: true, Silent: true})
	w.awaitRound(entry)
	next.hold(9, false)
	w.see("n2", Primary{Node: "n2", Epoch: 9, Exists: true})
	w.see("n3", Primary{Node: "n2", Epoch: 9, Exists: true})
	if r := <-results["/begun"]; r.err == nil {
		t.Errorf("a begun answer ends as if it were whole: %+v", r)
	}
	if r := <-results["/silent"]; r.code != http.StatusBadGateway || !strings.Contains(r.text, "may have had an effect") {
		t.Errorf("a request without an answer: %+v", r)
	}
	if r := <-results["/again"]; !strings.HasPrefix(r.text, "n2 epoch=9") {
		t.Errorf("a request that can be repeated: %+v", r)
	}
}

func TestStandbys_InTurn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		n1, n2, n3 := w.add("n1", tell("n1", nil)), w.add("n2", tell("n2", nil)), w.add("n3", tell("n3", nil))
		entry := w.add("n4", nil, func(c *Config) { c.Routes = []Route{{Path: "/read", Standbys: true}} })
		w.serve(n1, 7)
		w.mu.Lock()
		w.standbys = []string{"n2", "n3"}
		w.mu.Unlock()
		count := func(path string) map[string]int {
			by := map[string]int{}
			for range 6 {
				_, text := ask(t, entry, "POST", path, "")
				by[text]++
			}
			return by
		}
		if got := count("/read/x"); got["n2 epoch= group=default "] != 3 || got["n3 epoch= group=default "] != 3 {
			t.Errorf("reads went to %v", got)
		}
		if got := count("/write"); got["n1 epoch=7 group=default "] != 6 {
			t.Errorf("others went to %v", got)
		}
		// Standbys that are not ready refuse, and the primary answers.
		for _, n := range []*node{n2, n3} {
			n.mu.Lock()
			n.ready = false
			n.mu.Unlock()
		}
		if got := count("/read"); got["n1 epoch=7 group=default "] != 6 {
			t.Errorf("reads without a standby went to %v", got)
		}
	})
}

// A write takes no turn of a standby, and a read takes one, whether they find a free connection or not.
func TestStandbys_TurnsOfReads(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		n1 := w.add("n1", tell("n1", nil))
		w.add("n2", tell("n2", nil))
		w.add("n3", tell("n3", nil))
		entry := w.add("n4", nil, func(c *Config) { c.Routes = []Route{{Path: "/read", Standbys: true}} })
		w.standbys = []string{"n2", "n3"}
		w.serve(n1, 7)
		v, by := visit(t, entry), map[string]int{}
		for range 4 {
			for _, path := range []string{"/read", "/write"} {
				entry.gate.shared.Peers.Close()
				v.send(rawRequest("POST", path, ""))
				res, err := http.ReadResponse(v.in, nil)
				if err != nil {
					t.Fatal(err)
				}
				text, _ := io.ReadAll(res.Body)
				by[string(text[:2])]++
			}
		}
		if by["n1"] != 4 || by["n2"] != 2 || by["n3"] != 2 {
			t.Errorf("the requests went to %v", by)
		}
	})
}

// A standby beside the gate that is not ready gets nothing, whatever the cluster has heard of it last.
func TestStandbys_NotReadyHere(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for _, free := range []int{0, 1} {
			w := newWorld(t)
			n1 := w.add("n1", tell("n1", nil))
			n2 := w.add("n2", tell("n2", nil), func(c *Config) { c.Routes = []Route{{Standbys: true}} })
			if free > 0 {
				connect(t, n2.gate.server.Transports, n2.instance.Listener.Addr().String())
			}
			w.standbys = []string{"n2"}
			w.serve(n1, 7)
			if _, text := ask(t, n2, "POST", "/", ""); text != "n2 epoch= group=default " {
				t.Errorf("a read was answered by %s", text)
			}
			n2.mu.Lock()
			n2.ready = false
			n2.mu.Unlock()
			if _, text := ask(t, n2, "POST", "/", ""); text != "n1 epoch=7 group=default " {
				t.Errorf("a read without a standby was answered by %s", text)
			}
		}
	})
}

// What one attempt was told is not in the next: the pass of another gate is nothing for an instance.
func TestRetry_HeadersOfGates(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		w.add("n1", nil)
		n2 := w.add("n2", http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			fmt.Fprint(w, r.Header[protocol.HeaderPass], r.Header[protocol.HeaderEpoch])
		}))
		w.see("n2", Primary{Node: "n1", Epoch: 7, Exists: true}) // which refuses
		v := visit(t, n2)
		v.send("POST / HTTP/1.1\r\nHost: h\r\nContent-Length: 0\r\nKeep-Alive: 5\r\n\r\n")
		until(t, func() error {
			if n2.gate.client.Held() == 0 {
				return fmt.Errorf("it does not wait")
			}
			return nil
		})
		n2.hold(8, false)
		v.receives("POST", "[] [8]")
	})
}

// Between gates that serve TLS each is known by its certificate.
// certificate is one that nobody has signed.
func certificate() tls.Certificate {
	pair := httptest.NewUnstartedServer(nil)
	pair.StartTLS()
	defer pair.Close()
	return pair.TLS.Certificates[0]
}

func TestTLS(t *testing.T) {
	cert := certificate()
	secure := func(c *Config) {
		c.TLS = &tls.Config{Certificates: []tls.Certificate{cert}, MinVersion: tls.VersionTLS12}
	}
	w := newWorld(t)
	n1, entry := w.add("n1", tell("n1", nil), secure), w.add("n2", nil, secure)
	w.serve(n1, 7)
	for _, two := range []bool{false, true} {
		transport := &http.Transport{TLSClientConfig: &tls.Config{InsecureSkipVerify: true}, ForceAttemptHTTP2: two}
		defer transport.CloseIdleConnections()
		res, err := (&http.Client{Transport: transport}).Get("https://" + entry.address)
		if err != nil {
			t.Fatal(err)
		}
		text, err := io.ReadAll(res.Body)
		res.Body.Close()
		if err != nil || string(text) != "n1 epoch=7 group=default " || (res.ProtoMajor == 2) != two {
			t.Errorf("%s %q, %v", res.Proto, text, err)
		}
	}
}
