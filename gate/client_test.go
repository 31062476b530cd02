// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"bufio"
	"bytes"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"
)

// What is ambiguous about where a request ends never reaches an instance as it came.
func TestSmuggling(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		seen := make(chan string, 10)
		n := w.add("n1", http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
			body, _ := io.ReadAll(r.Body)
			seen <- fmt.Sprintf("%s %s %d %v %q %q", r.Method, r.URL.Path, r.ContentLength, r.TransferEncoding, r.Header.Get("Folded"), body)
		}))
		w.serve(n, 7)
		const hidden = "GET /hidden HTTP/1.1\r\nHost: h\r\n\r\n"
		for name, c := range map[string]struct{ request, code, seen string }{
			"two lengths":              {"POST / HTTP/1.1\r\nHost: h\r\nContent-Length: 5\r\nContent-Length: 6\r\nConnection: close\r\n\r\n123456", "400", ""},
			"length with a sign":       {"POST / HTTP/1.1\r\nHost: h\r\nContent-Length: +5\r\nConnection: close\r\n\r\n12345", "400", ""},
			"length and chunks":        {"POST / HTTP/1.1\r\nHost: h\r\nContent-Length: 3\r\nTransfer-Encoding: chunked\r\nConnection: close\r\n\r\n5\r\n12345\r\n0\r\n\r\n" + hidden, "200", `POST / -1 [chunked] "" "12345"`},
			"unknown transfer coding":  {"POST / HTTP/1.1\r\nHost: h\r\nTransfer-Encoding: xchunked\r\nConnection: close\r\n\r\n0\r\n\r\n" + hidden, "501", ""},
			"space before the colon":   {"POST / HTTP/1.1\r\nHost: h\r\nContent-Length : 5\r\nConnection: close\r\n\r\n12345", "400", ""},
			"a folded line":            {"GET / HTTP/1.1\r\nHost: h\r\nFolded: a\r\n Transfer-Encoding: chunked\r\nConnection: close\r\n\r\n", "200", `GET / 0 [] "a Transfer-Encoding: chunked" ""`},
			"two hosts":                {"GET / HTTP/1.1\r\nHost: h\r\nHost: i\r\nConnection: close\r\n\r\n", "400", ""},
			"another name for upgrade": {"GET / HTTP/1.1\r\nHost: h\r\nConnection: Upgrade, close\r\nUpgrade: h2c\r\n\r\n", "200", `GET / 0 [] "" ""`},
		} {
			got := raw(t, n, c.request)
			if !strings.HasPrefix(got, "HTTP/1.1 "+c.code) || strings.Count(got, "HTTP/1.1 ") != 1 {
				t.Errorf("%s: answered %q", name, got)
			}
			if c.seen == "" && len(seen) == 0 {
				continue
			}
			if len(seen) != 1 {
				t.Errorf("%s: the instance has seen %d requests", name, len(seen))
				continue
			}
			if s := <-seen; s != c.seen {
				t.Errorf("%s: the instance has seen %s", name, s)
			}
		}
		if got := raw(t, n, "GET / HTTP/1.1\r\nHost: h\r\nBig: "+strings.Repeat("x", 80<<10)+"\r\n\r\n"); !strings.HasPrefix(got, "HTTP/1.1 431") {
			t.Errorf("oversized headers: %.100q", got)
		}
		if got := raw(t, n, "CONNECT h:1 HTTP/1.1\r\nHost: h:1\r\nConnection: close\r\n\r\n"); !strings.HasPrefix(got, "HTTP/1.1 405") {
			t.Errorf("CONNECT: %.100q", got)
		}
	})
}

// No server may become something else than WebSocket: what follows would pass the gate unseen.
func TestUpgrade_OnlyWebSocket(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		seen := make(chan http.Header, 1)
		n := w.add("n1", http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) { seen <- r.Header }))
		w.serve(n, 7)
		raw(t, n, "GET / HTTP/1.1\r\nHost: h\r\nConnection: Upgrade, HTTP2-Settings, close\r\nUpgrade: h2c\r\nHTTP2-Settings: AAMAAABkAARAAAAAAAIAAAAA\r\n\r\n")
		if h := <-seen; h.Get("Upgrade") != "" {
			t.Errorf("the instance is asked for %q", h.Get("Upgrade"))
		}
	})
}

func TestSlow(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		big := strings.Repeat("x", 1<<20)
		ended := make(chan error, 1)
		handler := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			switch r.URL.Path {
			case "/pause": // the server's own pauses are no fault of the client
				for range 3 {
					_, _ = io.WriteString(w, "x")
					_ = http.NewResponseController(w).Flush()
					select {
					case <-r.Context().Done():
						return // the gate has given up, and the client sees a short response
					case <-time.After(200 * time.Millisecond):
					}
				}
			case "/endless":
				for {
					if _, err := io.WriteString(w, big); err != nil {
						ended <- err
						return
					}
				}
			default:
				_, err := io.Copy(io.Discard, r.Body)
				fmt.Fprint(w, err)
			}
		})
		w := newWorld(t)
		n := w.add("n1", handler, func(c *Config) { c.Limits.Slow = 100 * time.Millisecond })
		w.serve(n, 7)
		if _, text := ask(t, n, "GET", "/pause", ""); text != "xxx" {
			t.Errorf("an answer with pauses: %q", text)
		}
		if got := raw(t, n, "POST / HTTP/1.1\r\nHost: h\r\nContent-Length: 10\r\n\r\nfive."); !strings.HasPrefix(got, "HTTP/1.1 408") || !strings.Contains(got, "Connection: close") {
			t.Errorf("half a body: %q", got)
		}
		conn, err := dial(n.address)
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		fmt.Fprint(conn, "GET /endless HTTP/1.1\r\nHost: h\r\n\r\n")
		select { // it reads nothing
		case <-ended:
		case <-time.After(patienceOfTests):
			t.Error("a client that takes nothing is served for ever")
		}
	})
}

func TestClientVanishes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		gone := make(chan struct{})
		handler := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			_ = http.NewResponseController(w).Flush()
			<-r.Context().Done()
			close(gone)
		})
		w := newWorld(t)
		n1, entry := w.add("n1", handler), w.add("n2", nil)
		w.serve(n1, 7)
		res, err := browser(t).Get("http://" + entry.address)
		if err != nil {
			t.Fatal(err)
		}
		res.Body.Close()
		select {
		case <-gone:
		case <-time.After(patienceOfTests):
			t.Error("the instance works on for a client that is gone")
		}
	})
}

// An answer that breaks off must not look whole, however it is framed.
func TestInstanceBreaksOff(t *testing.T) {
	handler := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch r.URL.Path { // nothing may be added to these
		case "/length":
			w.Header().Set("Content-Length", "10")
			w.Header().Set("Content-Type", "text/event-stream")
		case "/coded":
			w.Header().Set("Content-Encoding", "br")
			w.Header().Set("Content-Type", "text/event-stream")
		}
		_, _ = io.WriteString(w, "half")
		_ = http.NewResponseController(w).Flush()
		panic(http.ErrAbortHandler)
	})
	twoSteps(t, handler, func(t *testing.T, _, entry *node) {
		t.Helper()
		for _, path := range []string{"/length", "/chunks", "/coded"} {
			if _, text, err := tryAsk(t, entry, "GET", path, ""); err == nil || text != "half" {
				t.Errorf("%s: %q, %v", path, text, err)
			}
		}
	})
}

// A client that waits before it sends a large body is told to go on when there is somebody to take it.
func TestExpectContinue(t *testing.T) {
	twoSteps(t, tell("n1", nil), func(t *testing.T, primary, entry *node) {
		t.Helper()
		primary.w.serve(nil, 8)
		conn, err := dial(entry.address)
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		fmt.Fprint(conn, "POST / HTTP/1.1\r\nHost: h\r\nContent-Length: 4\r\nExpect: 100-continue\r\n\r\n")
		in := bufio.NewReader(conn)
		_ = conn.SetReadDeadline(time.Now().Add(100 * time.Millisecond))
		if text, err := in.ReadString('\n'); err == nil {
			t.Fatalf("%q before somebody serves", text)
		}
		_ = conn.SetReadDeadline(time.Now().Add(patienceOfTests))
		primary.w.serve(primary, 9)
		if text, err := in.ReadString('\n'); text != "HTTP/1.1 100 Continue\r\n" {
			t.Fatalf("%q, %v", text, err)
		}
		_, _ = in.ReadString('\n')
		fmt.Fprint(conn, "body")
		res, err := http.ReadResponse(in, nil)
		if err != nil {
			t.Fatal(err)
		}
		if text, err := io.ReadAll(res.Body); string(text) != "n1 epoch=9 group=default body" {
			t.Errorf("%q, %v", text, err)
		}
	})
}

func TestLogAndMetrics(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log bytes.Buffer
		w := newWorld(t)
		n1 := w.add("n1", echo)
		entry := w.add("n2", nil, func(c *Config) { c.AccessLog, c.Logger = true, slog.New(slog.NewTextHandler(&log, nil)) })
		w.serve(n1, 7)
		connect(t, entry.gate.shared.Peers.Transports, "n1")
		ask(t, entry, "POST", "/v1/completions?key=secret", "x", "X-HA-Group", "default")
		ask(t, entry, "HEAD", "/", "") // net/http's way
		ask(t, n1, "POST", "/", "", "X-HA-Group", "default")
		entry.stop() // all is counted then
		n1.stop()
		if text := log.String(); !strings.Contains(text, "path=/v1/completions ") || !strings.Contains(text, "method=HEAD ") || !strings.Contains(text, "code=200") || strings.Count(text, "answered_by=n1") != 2 || strings.Contains(text, "secret") {
			t.Errorf("the log says %q", text)
		}
		for _, values := range []map[string]string{entry.figures(t), n1.figures(t)} {
			if got := values["hastate_gate_requests_total"]; !strings.Contains(got, `value:"200"`) || !strings.Contains(got, `value:"default"`) {
				t.Errorf("requests: %s of %v", got, values)
			}
		}
	})
}

// Each request is counted once, for its group and with its code, also if many come on one connection.
func TestMetrics_EachOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		n := w.add("n1", http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			_, _ = io.WriteString(w, "some")
			if r.URL.Path != "/" {
				_ = http.NewResponseController(w).Flush()
			}
			if r.URL.Path == "/breaks" {
				panic(http.ErrAbortHandler)
			}
		}), func(c *Config) {
			other := c.Instances[0]
			other.Group = "other"
			c.Instances = append(c.Instances, other)
		})
		w.serve(n, 7)
		v := visitAgain(t, n)
		for _, path := range []string{"/", "/chunks", "/", "/breaks"} {
			for _, group := range []string{"default", "other"} {
				v.send("GET " + path + " HTTP/1.1\r\nHost: h\r\nX-HA-Group: " + group + "\r\n\r\n")
				res, err := http.ReadResponse(v.in, nil)
				if err != nil {
					t.Fatal(err)
				}
				if _, err := io.ReadAll(res.Body); err != nil {
					v = visitAgain(t, n)
				}
			}
		}
		n.stop() // all is counted then
		for name, want := range map[string]string{
			"hastate_gate_requests_total": "default 200: 7, other 200: 4", "hastate_gate_broken_total": "default: 1, other: 1",
		} {
			if got := n.totals(t, name); got != want {
				t.Errorf("%s: %s, not %s", name, got, want)
			}
		}
	})
}

// totals are the values of a counter by its labels, in order.
func (n *node) totals(t *testing.T, name string) string {
	t.Helper()
	registry := prometheus.NewRegistry()
	registry.MustRegister(n.gate.Collectors()...)
	families, err := registry.Gather()
	if err != nil {
		t.Fatal(err)
	}
	var all []string
	for _, f := range families {
		for _, m := range f.GetMetric() {
			if f.GetName() == name {
				var labels []string
				for _, l := range m.GetLabel() {
					labels = append(labels, l.GetValue())
				}
				slices.Sort(labels)
				slices.Reverse(labels)
				all = append(all, fmt.Sprintf("%s: %v", strings.Join(labels, " "), m.GetCounter().GetValue()))
			}
		}
	}
	slices.Sort(all)
	return strings.Join(all, ", ")
}

// figures are the metrics of a gate by name, each with those of all its labels.
func (n *node) figures(t *testing.T) map[string]string {
	t.Helper()
	registry := prometheus.NewRegistry()
	registry.MustRegister(n.gate.Collectors()...)
	families, err := registry.Gather()
	if err != nil {
		t.Fatal(err)
	}
	values := map[string]string{}
	for _, f := range families {
		values[f.GetName()] = fmt.Sprint(f.GetMetric())
	}
	return values
}
