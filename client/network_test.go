// SPDX-License-Identifier: Apache-2.0

package client_test

import (
	"context"
	"fmt"
	"net"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"

	"google.golang.org/grpc/test/bufconn"

	"github.com/hastate/hastate/internal/testutil/wait"
)

// Inside synctest.Test, fake nodes listen in memory: a goroutine that waits for a socket keeps the
// fake clock from advancing.
var (
	memoryListeners sync.Map // address -> *bufconn.Listener
	memoryPorts     atomic.Int32
)

type memoryListener struct {
	*bufconn.Listener
	addr net.Addr
}

func (l memoryListener) Addr() net.Addr { return l.addr }

// listen listens on a TCP address, or in memory inside a bubble.
func listen(t *testing.T, addr string) net.Listener {
	t.Helper()
	if !wait.InBubble() {
		l, err := net.Listen("tcp", addr)
		if err != nil {
			t.Fatal(err)
		}
		return l
	}
	tcp, err := net.ResolveTCPAddr("tcp", addr)
	if err != nil {
		t.Fatal(err)
	}
	if tcp.Port == 0 {
		tcp.Port = int(memoryPorts.Add(1))
	}
	l := bufconn.Listen(1 << 16)
	memoryListeners.Store(tcp.String(), l)
	t.Cleanup(func() { memoryListeners.Delete(tcp.String()) })
	return memoryListener{l, tcp}
}

func dialMemory(ctx context.Context, addr string) (net.Conn, error) {
	l, ok := memoryListeners.Load(addr)
	if !ok {
		return nil, fmt.Errorf("dial %s: %w", addr, syscall.ECONNREFUSED)
	}
	return l.(*bufconn.Listener).DialContext(ctx)
}
