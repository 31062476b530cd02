// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"context"
	"encoding/hex"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hastate/hastate/gate/internal/attempts"
)

const (
	// successorSuffix turns this node's name into that of the process that replaces it, which a
	// retiring gate treats as any other peer.
	successorSuffix = "."
	// reloadLastCall is lastCall in a reload, where nothing waits for it.
	reloadLastCall = 10 * time.Second
)

// RoutingTable is a copy of what a gate knows about the cluster. Processes of different releases
// exchange it as JSON.
type RoutingTable struct {
	Groups map[string]GroupRouting
	// Peers have their Certificate in hex, because JSON strings cannot hold raw bytes.
	Peers map[string]Peer
}

// GroupRouting is the part of a RoutingTable for one group.
type GroupRouting struct {
	Primary                       Primary
	Standbys, Candidates, Members []string
	Models                        map[string]string
	Inference                     bool
	Kind                          string `json:",omitempty"`
}

// Reloader lets a gate outlive its node, to finish its requests while another process takes over.
type Reloader struct {
	g        *Gate
	quiesced atomic.Bool
	// table is nil until Follow.
	table atomic.Pointer[RoutingTable]
}

// NewReloader must be called before Run, for a gate whose Config has all its functions.
func NewReloader(g *Gate) *Reloader {
	r, c := &Reloader{g: g}, &g.cfg
	c.Cluster = switchedCluster{Cluster: c.Cluster, table: &r.table}
	c.Candidates = switched(r, c.Candidates, func(g GroupRouting) []string { return slices.Clone(g.Candidates) })
	c.Members = switched(r, c.Members, func(g GroupRouting) []string { return slices.Clone(g.Members) })
	c.Inference = switched(r, c.Inference, func(g GroupRouting) bool { return g.Inference })
	model, quorum := c.Model, c.Quorum
	c.Quorum = func() bool { return r.Retiring() || quorum() }
	c.Model = func(group, node string) string {
		if t := r.table.Load(); t != nil {
			return t.Groups[group].Models[node]
		}
		return model(group, node)
	}
	for _, b := range g.local {
		live := b.Instance
		b.Ready = func() bool { return !r.Retiring() && live.Ready() }
		b.Lease = func() (uint64, bool) {
			epoch, ok := live.Lease()
			return epoch, ok && !r.quiesced.Load()
		}
		b.Holds = func(epoch uint64) bool { return !r.Retiring() && live.Holds(epoch) }
		b.AwaitLease = func(ctx context.Context, epoch uint64) bool { return !r.Retiring() && live.AwaitLease(ctx, epoch) }
	}
	return r
}

func switched[T any](r *Reloader, live func(group string) T, copied func(GroupRouting) T) func(string) T {
	return func(group string) T {
		if t := r.table.Load(); t != nil {
			return copied(t.Groups[group])
		}
		return live(group)
	}
}

// switchedCluster prefers the table, if there is one.
type switchedCluster struct {
	Cluster
	table *atomic.Pointer[RoutingTable]
}

func (c switchedCluster) Primary(group string) Primary {
	if t := c.table.Load(); t != nil {
		return t.Groups[group].Primary
	}
	return c.Cluster.Primary(group)
}

func (c switchedCluster) Standbys(group string) []string {
	if t := c.table.Load(); t != nil {
		return slices.Clone(t.Groups[group].Standbys)
	}
	return c.Cluster.Standbys(group)
}

func (c switchedCluster) Peer(node string) (Peer, bool) {
	if t := c.table.Load(); t != nil {
		p, ok := t.Peers[node]
		sum, err := hex.DecodeString(p.Certificate)
		p.Certificate = string(sum)
		return p, ok && err == nil
	}
	return c.Cluster.Peer(node)
}

func (c switchedCluster) Changed() <-chan struct{} {
	if c.table.Load() != nil {
		return nil // Follow wakes held requests
	}
	return c.Cluster.Changed()
}

// Table returns the routes for a retiring gate of this node. peers must include this gate, unless
// it is the one that retires.
func (r *Reloader) Table(groups []string, peers map[string]Peer) *RoutingTable {
	return r.copyTable(groups, peers, successorSuffix)
}

// copyTable appends suffix to this node's name.
func (r *Reloader) copyTable(groups []string, peers map[string]Peer, suffix string) *RoutingTable {
	c, t := &r.g.cfg, &RoutingTable{Groups: map[string]GroupRouting{}, Peers: map[string]Peer{}}
	alias := func(node string) string {
		if node == c.Node {
			return node + suffix
		}
		return node
	}
	aliases := func(nodes []string) (renamed []string) {
		for _, node := range nodes {
			renamed = append(renamed, alias(node))
		}
		return renamed
	}
	for _, group := range groups {
		p, models := c.Cluster.Primary(group), map[string]string{alias(c.Node): c.Model(group, c.Node)}
		p.Node, p.Holder = alias(p.Node), alias(p.Holder)
		for node, peer := range peers {
			peer.Certificate = hex.EncodeToString([]byte(peer.Certificate))
			t.Peers[alias(node)], models[alias(node)] = peer, c.Model(group, node)
		}
		kind := ""
		if c.Kind != nil {
			kind = c.Kind(group)
		}
		t.Groups[group] = GroupRouting{
			Primary: p, Standbys: aliases(c.Cluster.Standbys(group)), Candidates: aliases(c.Candidates(group)), Members: aliases(c.Members(group)),
			Models: models, Inference: c.Inference(group), Kind: kind,
		}
	}
	return t
}

// Follow makes the gate route by t. It never again uses its node, or sends requests to the local instances.
func (r *Reloader) Follow(t *RoutingTable) {
	r.quiesced.Store(true)
	r.table.Store(t)
	r.g.retiring.Store(true)
	r.g.PrimaryChanged()
}

// Retiring reports whether Follow was called.
func (r *Reloader) Retiring() bool { return r.table.Load() != nil }

// Quiesce keeps new requests from the local instances, and waits for the running ones to finish or
// move. If a handover would still cut some, it returns the instances to service and fails, unless
// force is set.
func (r *Reloader) Quiesce(ctx context.Context, timeout func(group string) time.Duration, force bool) error {
	var drains sync.WaitGroup
	var stuck atomic.Int64
	r.quiesced.Store(true)
	r.withdraw(1)
	for group, b := range r.g.local {
		drains.Go(func() {
			ctx, cancel := context.WithTimeout(ctx, timeout(group))
			defer cancel()
			_, _ = r.g.Drained(ctx, group), b.awaitBalanced(ctx) // what is left is counted below
			stuck.Add(int64(b.raise(event{Event: attempts.Reloading, dryRun: true})[attempts.Cut]))
		})
	}
	drains.Wait()
	if force || stuck.Load() == 0 {
		return nil
	}
	r.withdraw(-1)
	r.quiesced.Store(false)
	r.g.PrimaryChanged()
	return fmt.Errorf("running requests (%d) did not finish or move to another server within the drain timeout", stuck.Load())
}

func (r *Reloader) withdraw(n int64) {
	for _, b := range r.g.local {
		b.slots.withdrawn.Add(n)
	}
}

// Retire is Gate.Shutdown after Follow. Meanwhile it polls routes, which may return nil.
func (r *Reloader) Retire(ctx context.Context, routes func() *RoutingTable) error {
	var polls sync.WaitGroup
	defer polls.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	polls.Go(func() {
		every(ctx, movePoll, func() {
			if t := routes(); t != nil {
				r.Follow(t)
			}
		})
	})
	r.g.cfg.lastCall = reloadLastCall
	return r.g.Shutdown(ctx)
}
