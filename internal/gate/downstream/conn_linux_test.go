// SPDX-License-Identifier: Apache-2.0

package downstream

import (
	"errors"
	"net"
	"os"
	"testing"
	"time"
)

// What the kernel has taken, a slow client must read before the gate sees any progress.
func TestConn_KernelTakesLittleAheadOfTheClient(t *testing.T) {
	tcp, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	l := newListener(tcp, 2)
	defer l.Close()
	client, err := net.Dial("tcp", l.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	conn, err := l.Accept()
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()

	_ = conn.SetWriteDeadline(time.Now().Add(200 * time.Millisecond))
	taken, err := conn.Write(make([]byte, 32<<20))
	if !errors.Is(err, os.ErrDeadlineExceeded) || taken > 1<<20 {
		t.Errorf("the kernel has taken %d bytes for a client that reads nothing: %v", taken, err)
	}
}
