// SPDX-License-Identifier: Apache-2.0

package transport

import (
	"context"
	"net"
	"net/netip"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/hastate/hastate/internal/peerpb"
	"github.com/hastate/hastate/internal/testutil/wait"
)

// The address of the peer stays the same, as a DNS name does, and leads to another node at first.
func TestMisdirected_ResolvesAgain(t *testing.T) {
	for name, call := range map[string]func(*testing.T, *Transport) error{
		"heartbeat": func(_ *testing.T, a *Transport) error {
			return a.AppendEntries("n2", "n2", heartbeatOf("n1", 5), &raft.AppendEntriesResponse{})
		},
		"stream of another package": func(t *testing.T, a *Transport) error {
			t.Helper()
			conn, err := a.Conn("n2")
			if err != nil {
				return err
			}
			stream, err := peerpb.NewRaftServiceClient(conn).AppendPipeline(t.Context())
			if err != nil {
				return err
			}
			in, _ := appendRequestToProto(heartbeatOf("n1", 5))
			_ = stream.Send(&peerpb.AppendPipelineRequest{Append: in}) // Recv has the error
			_, err = stream.Recv()
			return err
		},
	} {
		t.Run(name, func(t *testing.T) {
			m := newMesh()
			var leadsTo atomic.Value
			leadsTo.Store("n3")
			a := m.add(t, "n1", func(o *Options) {
				o.DialContext = func(ctx context.Context, _ string) (net.Conn, error) {
					return m.dial(ctx, leadsTo.Load().(string))
				}
			})
			answer(t, m.add(t, "n2", nil), accept)
			m.add(t, "n3", nil)
			if err := call(t, a); err == nil {
				t.Fatal("n3 answered for n2")
			}
			leadsTo.Store("n2")
			wait.Until(t, long, func() error { return call(t, a) })
		})
	}
}

// An append that reaches the wrong node waits for the right one: a failure would make Raft back
// off.
func TestMisdirected_AppendWaits(t *testing.T) {
	m := newMesh()
	a := m.add(t, "n1", func(o *Options) { o.Heartbeat = 20 * time.Millisecond })
	answer(t, m.add(t, "n2", nil), accept)
	m.add(t, "n3", nil)
	m.move("n2", "n3")
	done := make(chan error, 1)
	go func() { done <- a.AppendEntries("n2", "n2", appendOf("n1", 5, 1, 1), &raft.AppendEntriesResponse{}) }()
	waitParked(t, a, done)
	m.move("n2", "n2")
	if err := <-done; err != nil {
		t.Fatal(err)
	}
}

func TestMisdirected_TriesTheOtherAddressesOfAName(t *testing.T) {
	m := newMesh()
	hosts := map[string]string{"127.0.0.1:1": "n3", "127.0.0.2:1": "down", "127.0.0.3:1": "n2"}
	a := m.add(t, "n1", func(o *Options) {
		o.DialContext = func(ctx context.Context, address string) (net.Conn, error) {
			if address == "n2.test:1" {
				address = "127.0.0.1:1"
			}
			conn, err := m.dial(ctx, hosts[address])
			return remote{conn, net.TCPAddrFromAddrPort(netip.MustParseAddrPort(address))}, err
		}
	})
	a.lookupHost = func(context.Context, string) ([]string, error) {
		return []string{"127.0.0.1", "127.0.0.2", "127.0.0.3"}, nil
	}
	answer(t, m.add(t, "n2", nil), accept)
	m.add(t, "n3", nil)
	m.move("n2", "n2.test:1")
	wait.Until(t, long, func() error {
		return a.AppendEntries("n2", "n2", heartbeatOf("n1", 5), &raft.AppendEntriesResponse{})
	})
}

func TestIsMisdirected_ErrorsOfTheFirstRelease(t *testing.T) {
	for text, want := range map[string]bool{
		"this is n3, not n2: correct the address that n1 has for n2":                                             true,
		"node n2 belongs to cluster c2, and n1 to cluster c1: nodes of two clusters must not talk to each other": true,
		"group g is held after repeated failovers":                                                               false,
	} {
		if got := isMisdirected(status.Error(codes.FailedPrecondition, text)); got != want {
			t.Errorf("%q: %v", text, got)
		}
	}
}
