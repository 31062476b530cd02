// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"fmt"
	"io"
	"maps"
	"net/http"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/hastate/hastate/gate/internal/buffer"
	"github.com/hastate/hastate/gate/internal/protocol"
)

// A client gets the same response to a large upload, which is streamed, as to a small
// one. The metrics and the tally agree, and the instance sees the same request.
func TestTransports_Agree(t *testing.T) {
	const head, chunked = "HTTP/1.1 200 OK\r\nContent-Type: text/plain\r\n", "Transfer-Encoding: chunked\r\n\r\n"
	const events = "HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\n" + chunked
	long := strings.Repeat("x", 10_000)
	for name, answer := range map[string]string{
		"short":                    head + "Content-Length: 2\r\n\r\nok",
		"empty":                    head + "Content-Length: 0\r\n\r\n",
		"failed":                   "HTTP/1.1 500 Oh\r\nContent-Type: text/plain\r\nContent-Length: 2\r\n\r\nno",
		"long":                     head + "Content-Length: 10000\r\n\r\n" + long,
		"long and failed":          "HTTP/1.1 503 Oh\r\nContent-Type: text/plain\r\nContent-Length: 10000\r\n\r\n" + long,
		"no content":               "HTTP/1.1 204 No Content\r\n\r\n",
		"not modified":             "HTTP/1.1 304 Not Modified\r\nEtag: a\r\n\r\n",
		"told to go on unasked":    "HTTP/1.1 100 Continue\r\n\r\n" + head + "Content-Length: 2\r\n\r\nok",
		"chunks":                   head + chunked + "2\r\nok\r\n2\r\nay\r\n0\r\n\r\n",
		"long chunks":              head + chunked + "2710\r\n" + long + "\r\n0\r\n\r\n",
		"a trailer":                head + "Trailer: Sum\r\n" + chunked + "2\r\nok\r\n0\r\nSum: 7\r\n\r\n",
		"until it is closed":       head + "\r\nsome" + hangUp,
		"the last one":             head + "Connection: close\r\nContent-Length: 2\r\n\r\nok",
		"the last one, long":       head + "Connection: close\r\nContent-Length: 10000\r\n\r\n" + long,
		"more than was asked for":  head + "Content-Length: 2\r\n\r\nok" + okay,
		"more after a long one":    head + "Content-Length: 10000\r\n\r\n" + long + okay,
		"events":                   events + "9\r\ndata: a\n\n\r\n0\r\n\r\n",
		"events break off":         events + "9\r\ndata: a\n\n\r\n" + hangUp,
		"a length breaks off":      head + "Content-Length: 9\r\n\r\nok" + hangUp,
		"chunks break off":         head + chunked + "2\r\nok\r\n" + hangUp,
		"headers break off":        head + hangUp,
		"nothing":                  "" + hangUp,
		"another protocol":         "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n" + hangUp,
		"a status that is none":    "HTTP/1.1 099 Odd\r\nContent-Length: 0\r\n\r\n" + hangUp,
		"HTTP/1.0":                 "HTTP/1.0 200 OK\r\nContent-Type: text/plain\r\nContent-Length: 2\r\n\r\nok" + hangUp,
		"headers for one hop":      head + "Connection: Hop\r\nHop: a\r\nKeep-Alive: 5\r\nX-Ha-Epoch: 9\r\nx_ha_outcome: unknown\r\nContent-Length: 2\r\n\r\nok",
		"a date":                   head + "Date: today\r\nContent-Length: 2\r\n\r\nok",
		"a date, and a long one":   head + "Date: today\r\nContent-Length: 10000\r\n\r\n" + long,
		"two lengths":              head + "Content-Length: 2\r\nContent-Length: 3\r\n\r\nok!",
		"a length with a sign":     head + "Content-Length: +2\r\n\r\nok",
		"a length, and chunks":     head + "Content-Length: 2\r\n" + chunked + "1\r\na\r\n0\r\n\r\n",
		"a name with a space":      head + "Content-Length : 2\r\nContent-Length: 3\r\n\r\nok!",
		"a header without a colon": head + "Content-Length: 2\r\nodd\r\n\r\nok",
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				for _, beside := range []bool{true, false} {
					usual, plain := oneWay(t, answer, beside, false), oneWay(t, answer, beside, true)
					if usual != plain {
						t.Errorf("beside the instance: %v\n%.2000s\n\nbut with a small body\n%.2000s", beside, usual, plain)
					}
				}
			})
		})
	}
}

// timestamps are those of counters.
var timestamps = regexp.MustCompile(` *created_timestamp:\{[^}]*\}`)

// oneWay asks an instance two times over one connection, and tells all that is seen of it.
func oneWay(t *testing.T, answer string, beside, small bool) string {
	t.Helper()
	in := newCanned(t, answer, okay)
	n := in.before(t)
	entry := n
	if !beside {
		entry = n.w.add("n2", nil)
	}
	content := "x"
	if !small {
		content = strings.Repeat("x", buffer.SmallBody+1)
	}
	var seen strings.Builder
	v := visit(t, entry)
	for _, path := range []string{"/1", "/2"} {
		v.send(rawRequest("POST", path, content))
		res, err := http.ReadResponse(v.in, &http.Request{Method: "POST"})
		if err != nil {
			fmt.Fprintln(&seen, err)
			break
		}
		announced := len(res.Trailer)
		body, err := io.ReadAll(res.Body)
		if _, err := http.ParseTime(res.Header.Get("Date")); err == nil {
			res.Header.Set("Date", "now")
		}
		res.Header.Del(protocol.HeaderPublicID)
		fmt.Fprintln(&seen, res.StatusCode, res.ContentLength, res.TransferEncoding, res.Close, res.Header, announced, res.Trailer, string(body), err)
		if res.Close || err != nil {
			break
		}
	}
	for _, n := range []*node{entry, n} {
		n.stop()
		figures := n.figures(t)
		for _, name := range slices.Sorted(maps.Keys(figures)) {
			if !strings.Contains(figures[name], "histogram:") { // durations differ from run to run
				fmt.Fprintln(&seen, name, timestamps.ReplaceAllString(figures[name], ""))
			}
		}
	}
	fmt.Fprintln(&seen, n.gate.Tally("default", 7), strings.ReplaceAll(in.requests(), content, "x"))
	return seen.String()
}

func TestTransports_IgnoreProxyEnvironment(t *testing.T) {
	eachStep(t, func(t *testing.T, step step) {
		t.Helper()
		proxy := newCanned(t, other)
		t.Setenv("HTTP_PROXY", "http://"+proxy.address)
		t.Setenv("NO_PROXY", "")
		_, entry := step.start(t, echo)
		for _, size := range []int{1, buffer.SmallBody + 1} {
			if _, text := ask(t, entry, "POST", "/", strings.Repeat("x", size)); text != fmt.Sprint("POST / ", size) {
				t.Errorf("got %q; the proxy saw %q", text, proxy.requests())
			}
		}
	})
}

// After nodes exchange addresses, a pooled connection may lead to the gate of another node.
func TestPeer_WrongGateIsRedialed(t *testing.T) {
	for _, c := range []struct {
		kind string
		size int
	}{{"text/plain", 1}, {"text/plain", buffer.SmallBody + 1}, {"application/grpc", 5}} {
		for _, release := range []string{"this", "0.1.0"} {
			t.Run(fmt.Sprint(c, release), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					// Release 0.1.0 refuses the pass and keeps the connection.
					old := newUnstartedServer(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
						_, _ = io.Copy(io.Discard, r.Body)
						w.Header().Set(protocol.HeaderOutcome, protocol.OutcomeNotStarted)
						w.Header().Set(protocol.HeaderReason, "node n3 does not know this gate: it was restarted, or the request is not from a cluster member")
						w.WriteHeader(http.StatusServiceUnavailable)
					}))
					old.Config.Protocols = new(http.Protocols)
					old.Config.Protocols.SetHTTP1(true)
					old.Config.Protocols.SetUnencryptedHTTP2(true)
					old.Start()
					defer old.Close()
					w := newWorld(t)
					entry, primary, wrong := w.add("n1", nil), w.add("n2", echo), w.add("n3", nil).address
					if release != "this" {
						wrong = old.Listener.Addr().String()
					}
					w.peers = map[string]Peer{"n2": {Address: wrong, Pass: primary.gate.Pass()}}
					w.serve(primary, 7)
					var corrected sync.WaitGroup
					defer corrected.Wait()
					corrected.Go(func() {
						until(t, equals("held", entry.gate.client.Held, 1))
						w.mu.Lock()
						defer w.mu.Unlock()
						w.peers = nil
					})
					res, err := h2cClient(t).Post("http://"+entry.address, c.kind, strings.NewReader(strings.Repeat("x", c.size)))
					if err != nil {
						t.Fatal(err)
					}
					defer res.Body.Close()
					if text, err := io.ReadAll(res.Body); string(text) != fmt.Sprint("POST / ", c.size) {
						t.Errorf("%d %q, %v", res.StatusCode, text, err)
					}
				})
			})
		}
	}
}
