// SPDX-License-Identifier: Apache-2.0

package transport

import (
	"errors"
	"net"
	"testing"

	"github.com/hastate/hastate/internal/testutil/wait"
)

func TestWatchProgress(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = l.Close() }()
	conn, err := net.Dial("tcp", l.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = conn.Close() }()
	progressed := watchProgress(conn)
	for _, size := range []uint64{200, 4096} { // a heartbeat, then an append
		want := bytesAcked(conn) + size
		if _, err := conn.Write(make([]byte, size)); err != nil {
			t.Fatal(err)
		}
		wait.Until(t, patience, func() error {
			if bytesAcked(conn) < want {
				return errors.New("not acknowledged")
			}
			return nil
		})
		if got := progressed(); got != (size > minProgressBytes) {
			t.Errorf("progress after %d bytes: %v", size, got)
		}
	}
}
