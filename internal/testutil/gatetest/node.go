// SPDX-License-Identifier: Apache-2.0

package gatetest

import (
	"context"
	"fmt"
	"maps"
	"net/http"
	"net/http/httptest"
	"net/url"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/hastate/hastate/internal/gate/proxy"
	"github.com/hastate/hastate/internal/gate/serverside"
	"github.com/hastate/hastate/internal/gate/upstream"
)

// Node is a running gate, and the instance beside it.
type Node struct {
	Parts
	World *World
	ID    string
	Gate  *proxy.Gate
	// Address is where the gate listens.
	Address string
	// Instance is the model server, or nil.
	Instance *httptest.Server
	// Stop ends the gate, and fails the test if the gate still counts a request. It may be called
	// again.
	Stop func()

	metrics *prometheus.Registry
	// lookups counts how often the gate has asked for the primary.
	lookups atomic.Int64

	// mu guards the fields below.
	mu sync.Mutex
	// epoch is the one under which the instance takes new requests, or 0.
	epoch uint64
	// validEpoch is the one whose lease is valid, even if it takes no new requests.
	validEpoch uint64
	ready      bool
}

func (n *Node) startInstance(handler http.Handler) serverside.Instance {
	t := n.World.t
	n.Instance = NewUnstartedServer(t, handler)
	server := n.Instance.Config
	server.Protocols = new(http.Protocols)
	server.Protocols.SetHTTP1(true)
	server.Protocols.SetUnencryptedHTTP2(true)
	// As in gRPC servers, a call that is not read leaves room for others.
	server.HTTP2 = &http.HTTP2Config{MaxReceiveBufferPerConnection: 1 << 30}
	n.Instance.Start()
	t.Cleanup(func() {
		n.Instance.CloseClientConnections()
		n.Instance.Close()
	})
	return serverside.Instance{
		Group:   "default",
		Address: n.Instance.Listener.Addr().String(),
		Lease:   n.lease,
		Holds:   n.holds,
		Ready:   n.isReady,
	}
}

func (n *Node) startGate(cfg proxy.Config) {
	t := n.World.t
	t.Helper()
	var err error
	n.Gate, err = proxy.New(cfg)
	if err != nil {
		t.Fatal(err)
	}
	n.metrics = prometheus.NewRegistry()
	n.metrics.MustRegister(n.Gate.Collectors()...)

	l := Listen(t)
	n.Address = l.Addr().String()
	if wrap := n.World.WrapListener; wrap != nil {
		l = wrap(l)
	}

	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- n.Gate.Run(ctx, l) }()
	n.Stop = sync.OnceFunc(func() {
		cancel()
		if err := <-done; err != nil {
			t.Errorf("gate of %s: %v", n.ID, err)
		}
		if left := n.leftovers(); len(left) > 0 {
			t.Errorf("the gate of %s has ended and has %v", n.ID, left)
		}
	})
	t.Cleanup(n.Stop)
}

// leftovers returns the gate's counts that must be 0 without requests, and are not.
func (n *Node) leftovers() map[string]int64 {
	left := map[string]int64{
		"requests":              n.Requests(),
		"held":                  n.Held(),
		"kept bytes":            n.Shared.Kept.Load(),
		"servers with attempts": int64(len(n.Shared.Attempts.Servers())),
	}
	maps.DeleteFunc(left, func(_ string, count int64) bool { return count == 0 })
	return left
}

// Hold changes the node's lease and tells its gate, as the holder would. With epoch 0, the instance
// takes no new requests: it drains, or with over its lease has ended.
func (n *Node) Hold(epoch uint64, over bool) {
	n.mu.Lock()
	n.epoch = epoch
	if epoch != 0 || over {
		n.validEpoch = epoch
	}
	n.mu.Unlock()
	n.Gate.RoleChanged("default", over)
}

// Lapse ends the node's lease without telling its gate, as when the host was suspended.
func (n *Node) Lapse() {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.epoch = 0
	n.validEpoch = 0
}

// SetReady says whether the instance can serve requests that need no lease.
func (n *Node) SetReady(ready bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.ready = ready
}

// SetAddress changes the address at which the other gates know this one.
func (n *Node) SetAddress(address string) {
	n.World.mu.Lock()
	defer n.World.mu.Unlock()
	n.Address = address
}

func (n *Node) lease() (uint64, bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.epoch, n.epoch != 0
}

func (n *Node) holds(epoch uint64) bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.validEpoch == epoch
}

func (n *Node) isReady() bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.ready
}

// Rests fails while a request runs under the node's lease. It is a check for Until.
func (n *Node) Rests() error {
	if running := n.Gate.Running("default"); running > 0 {
		return fmt.Errorf("%d requests run at the instance", running)
	}
	return nil
}

// ConnectInstance leaves the gate with an idle connection to its instance.
func (n *Node) ConnectInstance(t *testing.T) {
	t.Helper()
	connect(t, n.ServerSide.Transports, n.Instance.Listener.Addr().String())
}

// ConnectPeer leaves the gate with an idle connection to another node's gate.
func (n *Node) ConnectPeer(t *testing.T, id string) {
	t.Helper()
	connect(t, n.Shared.Peers.Transports, id)
}

func connect(t *testing.T, through upstream.Transports, host string) {
	t.Helper()
	res, err := through.HTTP1.RoundTrip(&http.Request{
		Method: http.MethodOptions,
		URL:    &url.URL{Scheme: "http", Host: host, Opaque: "*"},
		Header: http.Header{},
	})
	if err != nil {
		t.Fatal(err)
	}
	_ = res.Body.Close()
}
