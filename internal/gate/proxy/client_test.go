// SPDX-License-Identifier: Apache-2.0

package proxy_test

import (
	"bufio"
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hastate/hastate/internal/gate/proxy"
	"github.com/hastate/hastate/internal/testutil/gatetest"
)

// What is ambiguous about where a request ends never reaches an instance as it came.
func TestSmuggling(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := gatetest.NewWorld(t)
		seen := make(chan string, 10)
		n := w.Add("n1", http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
			body, _ := io.ReadAll(r.Body)
			seen <- fmt.Sprintf("%s %s %d %v %q %q",
				r.Method, r.URL.Path, r.ContentLength, r.TransferEncoding, r.Header.Get("Folded"), body)
		}))
		w.Serve(n, 7)
		const hidden = "GET /hidden HTTP/1.1\r\nHost: h\r\n\r\n"
		for name, c := range map[string]struct{ request, code, seen string }{
			"two lengths": {
				"POST / HTTP/1.1\r\nHost: h\r\nContent-Length: 5\r\nContent-Length: 6\r\n" +
					"Connection: close\r\n\r\n123456",
				"400",
				"",
			},
			"length with a sign": {
				"POST / HTTP/1.1\r\nHost: h\r\nContent-Length: +5\r\nConnection: close\r\n\r\n12345",
				"400",
				"",
			},
			"length and chunks": {
				"POST / HTTP/1.1\r\nHost: h\r\nContent-Length: 3\r\nTransfer-Encoding: chunked\r\n" +
					"Connection: close\r\n\r\n5\r\n12345\r\n0\r\n\r\n" +
					hidden,
				"200",
				`POST / -1 [chunked] "" "12345"`,
			},
			"unknown transfer coding": {
				"POST / HTTP/1.1\r\nHost: h\r\nTransfer-Encoding: xchunked\r\nConnection: close\r\n\r\n0\r\n\r\n" +
					hidden,
				"501",
				"",
			},
			"space before the colon": {
				"POST / HTTP/1.1\r\nHost: h\r\nContent-Length : 5\r\nConnection: close\r\n\r\n12345",
				"400",
				"",
			},
			"a folded line": {
				"GET / HTTP/1.1\r\nHost: h\r\nFolded: a\r\n Transfer-Encoding: chunked\r\nConnection: close\r\n\r\n",
				"200",
				`GET / 0 [] "a Transfer-Encoding: chunked" ""`,
			},
			"two hosts": {
				"GET / HTTP/1.1\r\nHost: h\r\nHost: i\r\nConnection: close\r\n\r\n",
				"400",
				"",
			},
			"another name for upgrade": {
				"GET / HTTP/1.1\r\nHost: h\r\nConnection: Upgrade, close\r\nUpgrade: h2c\r\n\r\n",
				"200",
				`GET / 0 [] "" ""`,
			},
		} {
			got := gatetest.AskRaw(t, n, c.request)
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
		got := gatetest.AskRaw(t, n, "GET / HTTP/1.1\r\nHost: h\r\nBig: "+strings.Repeat("x", 80<<10)+"\r\n\r\n")
		if !strings.HasPrefix(got, "HTTP/1.1 431") {
			t.Errorf("oversized headers: %.100q", got)
		}
		if got := gatetest.AskRaw(t, n,
			"CONNECT h:1 HTTP/1.1\r\nHost: h:1\r\nConnection: close\r\n\r\n"); !strings.HasPrefix(got, "HTTP/1.1 405") {
			t.Errorf("CONNECT: %.100q", got)
		}
	})
}

// No server may become something else than WebSocket: what follows would pass the gate unseen.
func TestUpgrade_OnlyWebSocket(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := gatetest.NewWorld(t)
		seen := make(chan http.Header, 1)
		n := w.Add("n1", http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) { seen <- r.Header }))
		w.Serve(n, 7)
		gatetest.AskRaw(t, n,
			"GET / HTTP/1.1\r\nHost: h\r\nConnection: Upgrade, HTTP2-Settings, close\r\nUpgrade: h2c\r\n"+
				"HTTP2-Settings: AAMAAABkAARAAAAAAAIAAAAA\r\n\r\n")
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
		w := gatetest.NewWorld(t)
		n := w.Add("n1", handler, func(c *proxy.Config) { c.Limits.Slow = 100 * time.Millisecond })
		w.Serve(n, 7)
		if _, text := gatetest.Ask(t, n, "GET", "/pause", ""); text != "xxx" {
			t.Errorf("an answer with pauses: %q", text)
		}
		got := gatetest.AskRaw(t, n, "POST / HTTP/1.1\r\nHost: h\r\nContent-Length: 10\r\n\r\nfive.")
		if !strings.HasPrefix(got, "HTTP/1.1 408") || !strings.Contains(got, "Connection: close") {
			t.Errorf("half a body: %q", got)
		}
		conn, err := gatetest.Dial(n.Address)
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		fmt.Fprint(conn, "GET /endless HTTP/1.1\r\nHost: h\r\n\r\n")
		select { // it reads nothing
		case <-ended:
		case <-time.After(gatetest.Patience):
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
		w := gatetest.NewWorld(t)
		n1, entry := w.Add("n1", handler), w.Add("n2", nil)
		w.Serve(n1, 7)
		res, err := gatetest.Browser(t).Get("http://" + entry.Address)
		if err != nil {
			t.Fatal(err)
		}
		res.Body.Close()
		select {
		case <-gone:
		case <-time.After(gatetest.Patience):
			t.Error("the instance works on for a client that is gone")
		}
	})
}

// A client that waits before it sends a large body is told to go on when there is somebody to take
// it.
func TestExpectContinue(t *testing.T) {
	gatetest.TwoSteps(t, gatetest.Tell("n1", nil), func(t *testing.T, primary, entry *gatetest.Node) {
		t.Helper()
		primary.World.Serve(nil, 8)
		conn, err := gatetest.Dial(entry.Address)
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
		_ = conn.SetReadDeadline(time.Now().Add(gatetest.Patience))
		primary.World.Serve(primary, 9)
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
