// SPDX-License-Identifier: Apache-2.0

package proxy_test

import (
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/hastate/hastate/internal/testutil/gatetest"
)

// answerHeaders is http.Transport's limit for response headers.
const answerHeaders = 10 << 20

// Requests share a connection as long as it is as it should be.
func TestUpstream_Connections(t *testing.T) {
	// This uses real sockets, because the gate peeks into the socket before it reuses one.
	for name, c := range map[string]struct {
		answers []string
		seen    string
	}{
		"kept": {
			[]string{gatetest.CannedOK, gatetest.CannedOK, gatetest.CannedOK},
			"1:/0x 1:/1x 1:/2x",
		},
		"chunks": {
			[]string{
				"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nok\r\n0\r\n\r\n",
				gatetest.CannedOK,
				gatetest.CannedOK,
			},
			"1:/0x 1:/1x 1:/2x",
		},
		"after a hint": {
			[]string{
				"HTTP/1.1 103 Early Hints\r\nLink: </a>\r\n\r\n" + gatetest.CannedOK,
				gatetest.CannedOK,
				gatetest.CannedOK,
			},
			"1:/0x 1:/1x 1:/2x",
		},
		"closed while it was idle": {[]string{gatetest.CannedOK}, "1:/0x 2:/1x 3:/2x"},
		"closed as announced": {
			[]string{"HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: 2\r\n\r\nok", gatetest.CannedOther},
			"1:/0x 2:/1x 3:/2x",
		},
		"an answer too many": {
			[]string{gatetest.CannedOK + gatetest.CannedOther, gatetest.CannedOther},
			"1:/0x 2:/1x 3:/2x",
		},
	} {
		t.Run(name, func(t *testing.T) {
			in := gatetest.NewCanned(t, c.answers...)
			n := in.BehindGate(t)
			for i := range 3 {
				res, text := gatetest.Ask(t, n, "POST", fmt.Sprintf("/%d", i), "x")
				if res.StatusCode != http.StatusOK || text != "ok" {
					t.Errorf("request %d: %d %q", i, res.StatusCode, text)
				}
				gatetest.Until(t, func() error { // the next request must not overtake the end of the connection
					if len(c.answers) == 1 && in.Closed() <= i {
						return errors.New("the instance has not closed the connection")
					}
					return nil
				})
			}
			if got := in.Requests(); got != c.seen {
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
		"no content":    {"HTTP/1.1 204 No Content\r\n\r\n", "POST", 204, ""},
		"headers alone": {"HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\n", "HEAD", 200, ""},
		"another protocol": {
			"HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n",
			"POST",
			502,
			"may have had an effect",
		},
		"nothing": {"", "POST", 502, "may have had an effect"},
		"no HTTP": {"hello\r\n\r\n", "POST", 502, "may have had an effect"},
		"endless headers": {
			"HTTP/1.1 200 OK\r\nA: " + strings.Repeat("x", answerHeaders) + "\r\n\r\n",
			"POST",
			502,
			"may have had an effect",
		},
		"until it is closed": {"HTTP/1.1 200 OK\r\n\r\nsome", "POST", 200, "some"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				n := gatetest.NewCanned(t, c.answer).BehindGate(t)
				res, text := gatetest.Ask(t, n, c.method, "/", "")
				if res.StatusCode != c.code || !strings.Contains(text, c.text) {
					t.Errorf("%d %q", res.StatusCode, text)
				}
			})
		})
	}
}

// A connection that is cut in the middle of an answer is not used again.
func TestUpstream_Cut(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		in := gatetest.NewCanned(t, "HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nso", gatetest.CannedOther)
		n := in.BehindGate(t)
		for i, path := range []string{"/first", "/second"} {
			n.World.Serve(n, uint64(7+2*i))
			res, err := gatetest.Browser(t).Get("http://" + n.Address + path)
			if err != nil {
				t.Fatal(err)
			}
			n.World.Serve(nil, uint64(8+2*i))
			if text, err := io.ReadAll(res.Body); err == nil {
				t.Errorf("%q is whole", text)
			}
			res.Body.Close()
		}
		if got := in.Requests(); got != "1:/first 2:/second" {
			t.Errorf("the instance has seen %s", got)
		}
	})
}

// What an instance has sent of an answer is not kept back until the rest comes, also if it has said
// how long it is.
func TestAnswerInParts(t *testing.T) {
	gatetest.EachStep(t, func(t *testing.T, step gatetest.Step) {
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
		_, entry := step.Start(t, handler)
		res, err := gatetest.Browser(t).Get("http://" + entry.Address)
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
	gatetest.TwoSteps(
		t,
		http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { _, _ = w.Write(large) }),
		func(t *testing.T, _, entry *gatetest.Node) {
			t.Helper()
			if _, text := gatetest.Ask(t, entry, "GET", "/", ""); len(text) != len(large) {
				t.Errorf("%d bytes", len(text))
			}
		},
	)
}
