// SPDX-License-Identifier: Apache-2.0

package proxy_test

import (
	"errors"
	"fmt"
	"io"
	"net"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/hastate/hastate/internal/gate/proxy"
	"github.com/hastate/hastate/internal/gate/routing"
	"github.com/hastate/hastate/internal/testutil/gatetest"
)

// vanish has the kernel drop all that comes on a connection, as if its host were lost.
func vanish(t *testing.T, conn net.Conn) {
	t.Helper()
	raw, err := conn.(*net.TCPConn).SyscallConn()
	if err != nil {
		t.Fatal(err)
	}
	drop := []unix.SockFilter{{Code: unix.BPF_RET | unix.BPF_K}}
	gone := raw.Control(func(fd uintptr) {
		err = unix.SetsockoptSockFprog(int(fd), unix.SOL_SOCKET, unix.SO_ATTACH_FILTER, &unix.SockFprog{
			Len:    1,
			Filter: &drop[0],
		})
	})
	if gone != nil || err != nil {
		t.Fatal(gone, err)
	}
}

// atStandby sends a long request to a standby of which there is only the connection. It returns
// that, and what the client is told first.
func atStandby(t *testing.T, before func(net.Conn)) (entry *gatetest.Node, standby net.Conn, told <-chan string) {
	t.Helper()
	l := gatetest.Listen(t)
	defer l.Close()
	w := gatetest.NewWorld(t)
	w.SetPeers(map[string]routing.Peer{"n1": {Address: l.Addr().String()}})
	w.SetStandbys("n1")
	entry = w.Add("n2", nil, func(c *proxy.Config) { c.Routes = []proxy.Route{{Standbys: true}} })
	v := gatetest.Visit(t, entry)
	v.Send(fmt.Sprintf("POST / HTTP/1.1\r\nHost: h\r\nContent-Length: %d\r\n\r\n", longBody))
	standby, err := l.Accept()
	if err != nil {
		t.Fatal(err)
	}
	before(standby)
	var client sync.WaitGroup
	t.Cleanup(client.Wait)
	t.Cleanup(func() {
		v.Conn.Close()
		standby.Close()
	})
	client.Go(func() { _, _ = io.WriteString(v.Conn, strings.Repeat("x", longBody)) })
	line := make(chan string, 1)
	client.Go(func() {
		text, _ := v.Reader.ReadString('\n')
		line <- text
	})
	return entry, standby, line
}

// longBody is more than any socket takes by itself, and can be kept.
const longBody = 4 << 20

// A long request does not wait for a quarter of an hour for a standby whose host is lost.
func TestSilence_LostHost(t *testing.T) {
	// This uses real sockets, because the gate asks the kernel what was acknowledged.
	entry, _, told := atStandby(t, func(c net.Conn) { vanish(t, c) })
	gatetest.Until(t, func() error {
		entry.Shared.Peers.CloseSilent(300 * time.Millisecond)
		select {
		case line := <-told:
			if !strings.HasPrefix(line, "HTTP/1.1 502 ") {
				t.Error(line)
			}
			return nil
		default:
			return errors.New("the request still waits")
		}
	})
}
