// SPDX-License-Identifier: Apache-2.0

package vip

import (
	"errors"
	"net"
	"net/netip"
	"os"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

func must(t *testing.T, err error) {
	t.Helper()
	if errors.Is(err, unix.EPERM) {
		t.Skip("it needs CAP_NET_RAW and CAP_NET_ADMIN")
	} else if err != nil {
		t.Fatal(err)
	}
}

func onLoopback(t *testing.T, test func(*testing.T, kernel, netip.AddrPort)) {
	t.Helper()
	for _, address := range []string{"127.0.0.1:0", "[::1]:0"} {
		t.Run(address, func(t *testing.T) {
			var config net.ListenConfig
			config.SetMultipathTCP(false)
			l, err := config.Listen(t.Context(), "tcp", address)
			if err != nil {
				t.Skipf("this host lacks the address: %v", err)
			}
			defer l.Close()
			test(t, kernel{l}, endpoint(l.Addr()))
		})
	}
}

func connect(t *testing.T, k kernel) (client, server net.Conn) {
	t.Helper()
	client, err := (&net.Dialer{KeepAlive: -1, Timeout: 20 * time.Second}).Dial("tcp", k.listener.Addr().String())
	must(t, err)
	server, err = k.listener.Accept()
	must(t, errors.Join(err, client.SetDeadline(time.Now().Add(20*time.Second))))
	t.Cleanup(func() { _, _ = client.Close(), server.Close() })
	return client, server
}

func TestKernel_ResetsOnlyUnknownConnections(t *testing.T) {
	onLoopback(t, func(t *testing.T, k kernel, address netip.AddrPort) {
		t.Helper()
		live, server := connect(t, k)
		orphan, lost := connect(t, k)
		raw, err := lost.(*net.TCPConn).SyscallConn()
		must(t, err)
		// In repair mode a socket closes without a packet, as in a power cut.
		must(t, raw.Control(func(fd uintptr) {
			err = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_REPAIR, 1)
		}))
		must(t, errors.Join(err, lost.Close()))
		must(t, k.reset(address, []netip.AddrPort{endpoint(live.LocalAddr()), endpoint(orphan.LocalAddr())}))
		if _, err := orphan.Read(make([]byte, 1)); !errors.Is(err, unix.ECONNRESET) {
			t.Errorf("the orphan read %v, want a reset", err)
		}
		_, writeErr := server.Write([]byte("x"))
		_, readErr := live.Read(make([]byte, 1))
		must(t, errors.Join(writeErr, readErr))
	})
}

func TestKernel_DefersConnections(t *testing.T) {
	onLoopback(t, func(t *testing.T, k kernel, address netip.AddrPort) {
		t.Helper()
		if err := k.deferConnections(true); err != nil {
			t.Fatal(err)
		}
		if _, err := net.DialTimeout("tcp", address.String(), 100*time.Millisecond); !os.IsTimeout(err) {
			t.Errorf("got %v, want neither a connection nor a refusal", err)
		}
		must(t, k.deferConnections(false))
		connect(t, k)
	})
}
