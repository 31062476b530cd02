// SPDX-License-Identifier: Apache-2.0

package proxy_test

import (
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hastate/hastate/internal/testutil/gatetest"
)

// talk begins a WebSocket at a gate. The instance does with it what it is told.
func talk(t *testing.T, beside bool, do func(net.Conn)) (primary *gatetest.Node, v *gatetest.Visitor) {
	t.Helper()
	w := gatetest.NewWorld(t)
	primary = w.Add("n1", http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		c, _, err := http.NewResponseController(w).Hijack()
		if err != nil {
			return
		}
		defer c.Close()
		_, _ = io.WriteString(c,
			"HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n")
		do(c)
	}))
	entry := primary
	if !beside {
		entry = w.Add("n2", nil)
	}
	w.Serve(primary, 7)
	v = gatetest.Visit(t, entry)
	v.Send("GET / HTTP/1.1\r\nHost: h\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n")
	if res, err := http.ReadResponse(v.Reader, nil); err != nil || res.StatusCode != http.StatusSwitchingProtocols {
		t.Fatal(res, err)
	}
	return primary, v
}

// A WebSocket that its instance has ended is over, also if the client does not close it: a
// switchover would wait for it.
func TestWebSocket_EndedByInstance(t *testing.T) {
	for _, beside := range []bool{true, false} {
		t.Run(fmt.Sprintf("beside %v", beside), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				primary, v := talk(t, beside, func(c net.Conn) { _, _ = io.WriteString(c, "bye") })
				if text, err := io.ReadAll(v.Reader); err != nil || string(text) != "bye" {
					t.Errorf("the client has got %q, %v", text, err)
				}
				gatetest.Until(t, primary.Rests)
			})
		})
	}
}

// With the lease a WebSocket ends also if its client takes nothing.
func TestWebSocket_StalledClient(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		stalled := make(chan struct{})
		primary, _ := talk(t, true, func(c net.Conn) {
			var err error
			for part := make([]byte, 1<<16); err == nil; _, err = c.Write(part) {
				_ = c.SetWriteDeadline(time.Now().Add(500 * time.Millisecond))
			}
			if !errors.Is(err, os.ErrDeadlineExceeded) {
				t.Errorf("it has ended by itself: %v", err)
			}
			close(stalled)
			_, _ = io.Copy(io.Discard, c)
		})
		<-stalled
		primary.Hold(0, true)
		gatetest.Until(t, primary.Rests)
	})
}
