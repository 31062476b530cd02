// SPDX-License-Identifier: Apache-2.0

package upstream

import (
	"errors"
	"fmt"
	"net"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/hastate/hastate/internal/gate/routing"
	"github.com/hastate/hastate/internal/testutil/wait"
)

func TestUnacknowledgedFor(t *testing.T) {
	for name, c := range map[string]struct {
		info unix.TCPInfo
		want time.Duration
	}{
		"idle":                        {unix.TCPInfo{Snd_wnd: 1000}, 0},
		"a lost host":                 {unix.TCPInfo{Snd_wnd: 1000, Unacked: 1}, time.Minute},
		"this host has a new address": {unix.TCPInfo{Snd_wnd: 1000, Notsent_bytes: 300}, time.Minute},
		"a receiver without room":     {unix.TCPInfo{Notsent_bytes: 300}, 0},
	} {
		c.info.Last_ack_recv = 60_000
		if got := unacknowledgedFor(&c.info); got != c.want {
			t.Errorf("%s: %v", name, got)
		}
	}
}

type onePeer struct {
	routing.Cluster
	address string
}

func (c onePeer) Peer(string) (routing.Peer, bool) { return routing.Peer{Address: c.address}, true }

func TestCloseSilent_KeepsAReceiverWithoutRoom(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	p := NewPeers("n1", onePeer{address: l.Addr().String()})
	conn, err := p.dialer("http/1.1", 0)(t.Context(), "tcp", "n2:80")
	if err != nil {
		t.Fatal(err)
	}
	var writer sync.WaitGroup
	defer writer.Wait()
	defer conn.Close()
	writer.Go(func() { _, _ = conn.Write(make([]byte, 64<<20)) })
	wait.Until(t, time.Minute, func() (err error) {
		_ = conn.(*socket).raw.Control(func(fd uintptr) {
			info, _ := unix.GetsockoptTCPInfo(int(fd), unix.IPPROTO_TCP, unix.TCP_INFO)
			if info.Snd_wnd != 0 || info.Last_ack_recv == 0 {
				err = errors.New("there is room")
			}
		})
		return err
	})
	p.CloseSilent(time.Nanosecond)
	if _, open := conn.(*socket).Silence(); !open {
		t.Error("the connection was closed")
	}
}

func TestSilence_CountsTheKernelsMissedProbes(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	keepAlive := net.KeepAliveConfig{Enable: true, Idle: time.Second, Interval: probeInterval, Count: keepAliveProbes}
	conn, err := dialSocket(t.Context(), &net.Dialer{KeepAliveConfig: keepAlive}, l.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	own := conn.(*socket)
	await := func(missing bool) {
		wait.Until(t, time.Minute, func() error {
			if silence, _ := own.Silence(); (silence.MissedProbes > 1) != missing {
				return fmt.Errorf("%d missed probes", silence.MissedProbes)
			}
			return nil
		})
	}

	dropAll := unix.SockFprog{Len: 1, Filter: &unix.SockFilter{Code: unix.BPF_RET | unix.BPF_K}}
	_ = own.raw.Control(func(fd uintptr) {
		_ = unix.SetsockoptSockFprog(int(fd), unix.SOL_SOCKET, unix.SO_ATTACH_FILTER, &dropAll)
	})
	await(true)
	_ = own.raw.Control(func(fd uintptr) { _ = unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_DETACH_FILTER, 0) })
	await(false)
}
