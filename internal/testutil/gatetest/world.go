// SPDX-License-Identifier: Apache-2.0

package gatetest

import (
	"errors"
	"maps"
	"net"
	"net/http"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/hastate/hastate/internal/gate/proxy"
	"github.com/hastate/hastate/internal/gate/routing"
	"github.com/hastate/hastate/internal/gate/serverside"
	"github.com/hastate/hastate/internal/testutil/wait"
)

// World is a cluster as its gates see it: one view for all, and a lease beside each node.
type World struct {
	// WrapListener, if it is set, changes the listeners of the gates that are added afterward.
	WrapListener func(net.Listener) net.Listener

	t testing.TB

	// mu guards the fields below.
	mu       sync.Mutex
	primary  routing.Primary
	standbys []string
	changed  chan struct{}
	nodes    map[string]*Node
	// views has the primary for each node that disagrees with the others.
	views map[string]routing.Primary
	// peers replace the nodes' own gates.
	peers map[string]routing.Peer
}

// NewWorld returns a cluster with one group, no nodes and no primary.
func NewWorld(t testing.TB) *World {
	t.Helper()
	if wait.InBubble() {
		// Fake time stops when a test ends, and net/http sleeps for half a second after a bad
		// request.
		t.Cleanup(func() { wait.Elapse(time.Second) })
	}
	return &World{
		t:       t,
		primary: routing.Primary{Exists: true},
		changed: make(chan struct{}),
		nodes:   map[string]*Node{},
		views:   map[string]routing.Primary{},
	}
}

// Add starts a node, which ends with the test. It has a gate, and an instance unless handler is
// nil.
func (w *World) Add(id string, handler http.Handler, change ...func(*proxy.Config)) *Node {
	w.t.Helper()
	n := &Node{World: w, ID: id, ready: true}
	cfg := proxy.Config{Node: id, Cluster: &view{node: n}}
	if handler != nil {
		cfg.Instances = []serverside.Instance{n.startInstance(handler)}
	}
	for _, apply := range change {
		apply(&cfg)
	}
	if WithAllFeatures(w.t) {
		addAllFeatures(w.t, &cfg)
	}
	n.startGate(cfg)

	w.mu.Lock()
	defer w.mu.Unlock()
	w.nodes[id] = n
	return n
}

// Node returns the node with an ID, or nil.
func (w *World) Node(id string) *Node {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.nodes[id]
}

// All returns the nodes in no particular order.
func (w *World) All() []*Node {
	w.mu.Lock()
	defer w.mu.Unlock()
	return slices.Collect(maps.Values(w.nodes))
}

// Serve gives a node the lease, ends all other leases, and tells every gate. With nil, nobody
// serves.
func (w *World) Serve(n *Node, epoch uint64) {
	for _, other := range w.All() {
		if other != n {
			other.Hold(0, true)
		}
	}
	primary := routing.Primary{Epoch: epoch, Exists: true}
	if n != nil {
		n.Hold(epoch, false)
		primary.Node = n.ID
	}
	w.SetPrimary(primary)
}

// SetPrimary tells every gate of a primary, and changes no lease.
func (w *World) SetPrimary(primary routing.Primary) {
	w.mu.Lock()
	w.primary = primary
	w.mu.Unlock()
	w.Notify()
}

// See tells one gate of a primary. It then ignores Serve and SetPrimary.
func (w *World) See(id string, primary routing.Primary) {
	w.mu.Lock()
	w.views[id] = primary
	w.mu.Unlock()
	w.Notify()
}

// Notify makes the gates look at the cluster again.
func (w *World) Notify() {
	w.mu.Lock()
	defer w.mu.Unlock()
	close(w.changed)
	w.changed = make(chan struct{})
}

// SetStandbys replaces the standbys. It does not call Notify.
func (w *World) SetStandbys(ids ...string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.standbys = ids
}

// SetPeers says where the gates of some nodes are, in place of the truth and of earlier calls. A
// peer without an address is unknown. It does not call Notify.
func (w *World) SetPeers(peers map[string]routing.Peer) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.peers = peers
}

// Hang makes a node's gate accept new connections and never respond, as a stopped process does.
func (w *World) Hang(id string) {
	l := Listen(w.t)
	w.t.Cleanup(func() { _ = l.Close() })
	w.SetPeers(map[string]routing.Peer{id: {Address: l.Addr().String(), Pass: "unused"}})
}

// AwaitRound returns when a node whose attempts are all waiting has seen the current primary.
func (w *World) AwaitRound(n *Node) {
	before := n.lookups.Load()
	wait.Until(w.t, Patience, func() error {
		if n.lookups.Load() < before+2 {
			return errors.New("the watcher has not run")
		}
		return nil
	})
}
