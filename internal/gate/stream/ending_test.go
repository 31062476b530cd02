// SPDX-License-Identifier: Apache-2.0

package stream_test

import (
	"bufio"
	"fmt"
	"io"
	"net/http"
	"testing"
	"testing/synctest"

	"github.com/hastate/hastate/internal/gate/proxy"
	"github.com/hastate/hastate/internal/testutil/gatetest"
)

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
	gatetest.TwoSteps(t, handler, func(t *testing.T, _, entry *gatetest.Node) {
		t.Helper()
		for _, path := range []string{"/length", "/chunks", "/coded"} {
			if _, text, err := gatetest.TryAsk(t, entry, "GET", path, ""); err == nil || text != "half" {
				t.Errorf("%s: %q, %v", path, text, err)
			}
		}
	})
}

// TestAnswerThatEndsWithItsConnection does not look whole when it is not known to be.
func TestAnswerThatEndsWithItsConnection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := gatetest.NewWorld(t)
		l := gatetest.Listen(t)
		defer l.Close()
		done := make(chan struct{})
		go func() {
			defer close(done)
			c, err := l.Accept()
			if err != nil {
				return
			}
			defer c.Close()
			_, _ = http.ReadRequest(bufio.NewReader(c))
			fmt.Fprint(c, "HTTP/1.0 200 OK\r\nContent-Type: text/event-stream\r\n\r\ndata: half\n\n")
		}()
		n1 := w.Add(
			"n1",
			gatetest.Tell("n1", nil),
			func(c *proxy.Config) { c.Instances[0].Address = l.Addr().String() },
		)
		w.Serve(n1, 7)
		res, text, err := gatetest.TryAsk(t, n1, "GET", "/", "")
		if err != nil || text != "data: half\n\n" || len(res.TransferEncoding) != 0 || !res.Close {
			t.Errorf("%q, %v, %v: an end that proves nothing became one of chunks", text, res.TransferEncoding, err)
		}
		<-done
	})
}

// A stream that has said its last event is whole, even if its primary is lost before it has ended
// the answer.
func TestStream_LostAfterItsLastEvent(t *testing.T) {
	handler := http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", "text/event-stream")
		for _, part := range []string{"data: a\n\ndata: [DO", "NE]\n\n"} {
			_, _ = io.WriteString(w, part)
			_ = http.NewResponseController(w).Flush()
		}
		panic(http.ErrAbortHandler)
	})
	gatetest.TwoSteps(t, handler, func(t *testing.T, _, entry *gatetest.Node) {
		t.Helper()
		for range 2 { // the first makes the connection
			_, text, err := gatetest.TryAsk(t, entry, "POST", gatetest.ChatPath, "x")
			if err != nil || text != "data: a\n\ndata: [DONE]\n\n" {
				t.Errorf("%q, %v", text, err)
			}
		}
	})
}
