// SPDX-License-Identifier: Apache-2.0

package node

import (
	"io"
	"net"
	"testing"
	"time"

	"github.com/hastate/hastate/internal/api/rpc"
)

// A client that leaks connections to the API loses the oldest ones, and the next client is still
// answered.
func TestAPI_ConnectionLimit(t *testing.T) {
	cfg := single(t.TempDir())
	cfg.APIListen = "127.0.0.1:0"
	n := opens(t, cfg)
	runs(t, n)
	const patience = 20 * time.Second // less than the idle timeout, which would also close the connection
	var oldest net.Conn
	for i := range rpc.MaxRelays() + 1 {
		conn, err := net.Dial("tcp", n.APIAddress())
		if err != nil {
			t.Fatal(err)
		}
		defer func() { _ = conn.Close() }()
		if i == 0 {
			oldest = conn
		}
		if err := conn.SetDeadline(time.Now().Add(patience)); err != nil {
			t.Fatal(err)
		}
		if _, err := io.WriteString(conn, "GET /none HTTP/1.1\r\nHost: localhost\r\n\r\n"); err != nil {
			t.Fatal(err)
		}
		if _, err := conn.Read(make([]byte, 1)); err != nil {
			t.Fatalf("request %d: %v", i, err)
		}
	}
	if err := oldest.SetDeadline(time.Now().Add(patience)); err != nil {
		t.Fatal(err)
	}
	if _, err := io.Copy(io.Discard, oldest); err != nil {
		t.Errorf("the oldest connection was not closed: %v", err)
	}
}
