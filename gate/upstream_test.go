// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
)

// answerHeaders is http.Transport's limit for response headers.
const answerHeaders = 10 << 20

// Requests share a connection as long as it is as it should be.
func TestUpstream_Connections(t *testing.T) {
	for name, c := range map[string]struct {
		answers []string
		seen    string
	}{
		"kept":                     {[]string{okay, okay, okay}, "1:/0x 1:/1x 1:/2x"},
		"chunks":                   {[]string{"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nok\r\n0\r\n\r\n", okay, okay}, "1:/0x 1:/1x 1:/2x"},
		"after a hint":             {[]string{"HTTP/1.1 103 Early Hints\r\nLink: </a>\r\n\r\n" + okay, okay, okay}, "1:/0x 1:/1x 1:/2x"},
		"closed while it was idle": {[]string{okay}, "1:/0x 2:/1x 3:/2x"},
		"closed as announced":      {[]string{"HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: 2\r\n\r\nok", other}, "1:/0x 2:/1x 3:/2x"},
		"an answer too many":       {[]string{okay + other, other}, "1:/0x 2:/1x 3:/2x"},
	} {
		t.Run(name, func(t *testing.T) {
			in := newCanned(t, c.answers...)
			n := in.before(t)
			for i := range 3 {
				if res, text := ask(t, n, "POST", fmt.Sprintf("/%d", i), "x"); res.StatusCode != http.StatusOK || text != "ok" {
					t.Errorf("request %d: %d %q", i, res.StatusCode, text)
				}
				until(t, func() error { // the next request must not overtake the end of the connection
					in.mu.Lock()
					defer in.mu.Unlock()
					if len(c.answers) == 1 && in.closed <= i {
						return errors.New("the instance has not closed the connection")
					}
					return nil
				})
			}
			if got := in.requests(); got != c.seen {
				t.Errorf("the instance has seen %s, not %s", got, c.seen)
			}
		})
	}
}

// What says nothing of its end, or something else than asked, is told as it is.
func TestUpstream_Answers(t *testing.T) {
	for name, c := range map[string]struct {
		answer, method string
		code           int
		text           string
	}{
		"no content":         {"HTTP/1.1 204 No Content\r\n\r\n", "POST", 204, ""},
		"headers alone":      {"HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\n", "HEAD", 200, ""},
		"another protocol":   {"HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n", "POST", 502, "may have had an effect"},
		"nothing":            {"", "POST", 502, "may have had an effect"},
		"no HTTP":            {"hello\r\n\r\n", "POST", 502, "may have had an effect"},
		"endless headers":    {"HTTP/1.1 200 OK\r\nA: " + strings.Repeat("x", answerHeaders) + "\r\n\r\n", "POST", 502, "may have had an effect"},
		"until it is closed": {"HTTP/1.1 200 OK\r\n\r\nsome", "POST", 200, "some"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				n := newCanned(t, c.answer).before(t)
				if res, text := ask(t, n, c.method, "/", ""); res.StatusCode != c.code || !strings.Contains(text, c.text) {
					t.Errorf("%d %q", res.StatusCode, text)
				}
			})
		})
	}
}

// A connection that is cut in the middle of an answer is not used again.
func TestUpstream_Cut(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		in := newCanned(t, "HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nso", other)
		n := in.before(t)
		for i, path := range []string{"/first", "/second"} {
			n.w.serve(n, uint64(7+2*i))
			res, err := browser(t).Get("http://" + n.address + path)
			if err != nil {
				t.Fatal(err)
			}
			n.w.serve(nil, uint64(8+2*i))
			if text, err := io.ReadAll(res.Body); err == nil {
				t.Errorf("%q is whole", text)
			}
			res.Body.Close()
		}
		if got := in.requests(); got != "1:/first 2:/second" {
			t.Errorf("the instance has seen %s", got)
		}
	})
}

// A request that is cut just when its answer comes has none: the lease of whoever gave it may be over.
func TestUpstream_CutBeforeTheAnswer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for _, answer := range []string{okay, "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nok\r\n0\r\n\r\n"} {
			for _, again := range []bool{false, true} {
				answers, visits := []string{answer}, visit
				if again {
					answers, visits = []string{okay, answer}, visitAgain
				}
				n := newCanned(t, answers...).before(t)
				b := n.gate.server.Server("default")
				v := visits(t, n)
				b.Holds = func(uint64) bool {
					n.gate.RoleChanged("default", true)
					return true
				}
				v.send(rawRequest("POST", "/", ""))
				if res, err := http.ReadResponse(v.in, nil); err != nil || res.StatusCode != http.StatusBadGateway {
					t.Errorf("again %v: %v, %v", again, res, err)
				}
			}
		}
	})
}

// What an instance has sent of an answer is not kept back until the rest comes, also if it has said how long it is.
func TestAnswerInParts(t *testing.T) {
	eachStep(t, func(t *testing.T, step step) {
		t.Helper()
		more := make(chan struct{}, 2)
		handler := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			w.Header().Set("Content-Length", "8")
			_, _ = io.WriteString(w, "half")
			_ = http.NewResponseController(w).Flush()
			select {
			case <-more:
			case <-r.Context().Done():
			}
			_, _ = io.WriteString(w, "rest")
		})
		_, entry := step.start(t, handler)
		res, err := browser(t).Get("http://" + entry.address)
		if err != nil {
			t.Fatal(err)
		}
		defer res.Body.Close()
		part := make([]byte, 4)
		_, err = io.ReadFull(res.Body, part)
		more <- struct{}{}
		if rest, bad := io.ReadAll(res.Body); err != nil || bad != nil || string(part)+string(rest) != "halfrest" {
			t.Errorf("%q %v, %q %v", part, err, rest, bad)
		}
	})
}

// The limit for the headers of an answer is none for its body.
func TestUpstream_LargeAnswer(t *testing.T) {
	large := make([]byte, answerHeaders+1)
	twoSteps(t, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { _, _ = w.Write(large) }), func(t *testing.T, _, entry *node) {
		t.Helper()
		if _, text := ask(t, entry, "GET", "/", ""); len(text) != len(large) {
			t.Errorf("%d bytes", len(text))
		}
	})
}

// Buffers of bodies are used again, but not while another attempt may still read them.
func TestBody_BuffersAreNotMixed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var seen sync.Map
		w := newWorld(t)
		n := w.add("n1", http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			body, _ := io.ReadAll(r.Body)
			if _, second := seen.LoadOrStore(string(body), true); !second {
				panic(http.ErrAbortHandler)
			}
			_, _ = w.Write(body)
		}), retryAtOnce)
		w.serve(n, 7)
		var all sync.WaitGroup
		for i := range 8 {
			all.Go(func() {
				for size := 10_000; size < 400_000; size *= 3 {
					want := strings.Repeat(string(rune('a'+i)), size)
					if _, text, err := tryAsk(t, n, "PUT", "/", want); err != nil || text != want {
						t.Errorf("%d bytes of %q: another answer, of %d bytes, %v", size, want[:1], len(text), err)
					}
				}
			})
		}
		all.Wait()
	})
}
