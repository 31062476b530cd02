// SPDX-License-Identifier: Apache-2.0

package node

import (
	"context"
	"fmt"
	"maps"
	"net"
	"net/url"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"github.com/hastate/hastate/gate"
	"github.com/hastate/hastate/internal/base/input"
	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/engine/adapter"
	"github.com/hastate/hastate/internal/engine/kinds"
	"github.com/hastate/hastate/internal/engine/preset"
	"github.com/hastate/hastate/internal/gate/proxy"
	"github.com/hastate/hastate/internal/gate/routing"
	"github.com/hastate/hastate/internal/gate/serverside"
	"github.com/hastate/hastate/internal/peerpb"
	"github.com/hastate/hastate/internal/primary/eligibility"
	"github.com/hastate/hastate/internal/primary/holder"
	"github.com/hastate/hastate/internal/primary/rollout"
	"github.com/hastate/hastate/internal/storage/datadir"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// GateConfig is the gate of a node.
type GateConfig struct {
	// Listen is the address for clients; port 0 picks a free one; empty: there is no gate.
	Listen string
	// Advertise is how the gates of other nodes reach Listen; empty: Listen as bound, with the host
	// of Config.Advertise if Listen is every interface.
	Advertise string
	// Certificate is what Settings.TLS serves, if that can change; nil: it cannot.
	Certificate *Certificate
	// StopTimeout is how long requests through the gate may run after the node is told to stop.
	// They always get as long as the handover may take: the longest drain timeout of any group,
	// plus 5 s.
	StopTimeout time.Duration
	gate.Settings
}

func (c GateConfig) validate(allowPlaintext bool) []error {
	if c.Listen == "" {
		return nil
	}
	errs := []error{checkAddress("gate listen", c.Listen, true)}
	if c.StopTimeout < 0 {
		errs = append(errs, fmt.Errorf("gate stop timeout %v must not be negative", c.StopTimeout))
	}
	if c.Advertise != "" {
		errs = append(errs, checkAddress("gate advertise", c.Advertise, false))
	}
	host, _, err := net.SplitHostPort(c.Listen)
	if err == nil && c.TLS == nil && !allowPlaintext && !input.Loopback(host) {
		errs = append(errs, fmt.Errorf("gate listen address %q is not loopback and there is no TLS: "+
			"give the gate a certificate, or allow plaintext explicitly",
			c.Listen))
	}
	for _, r := range append([]proxy.Route{{Fallback: c.Fallback}}, c.Routes...) {
		u, err := url.Parse(r.Fallback.URL())
		if err == nil && u.Scheme == "http" && !allowPlaintext && !input.Loopback(u.Hostname()) {
			errs = append(errs, fmt.Errorf("gate fallback host %q is not loopback and its URL has no TLS: "+
				"use https, or allow plaintext explicitly",
				u.Host))
		}
	}
	return append(errs, c.Validate())
}

// openGate makes the gate, before the holders that tell it of their roles.
func (n *Node) openGate() error {
	if n.gateListener == nil {
		return nil
	}
	groups := groupsSeen{n}
	cfg := proxy.Config{
		Settings:   n.cfg.Gate.Settings,
		Node:       n.cfg.NodeID,
		Logger:     n.log,
		Cluster:    groups,
		Candidates: groups.candidates,
		Members:    (&poolCache{groups: groups}).members,
		Expects:    groups.expects,
		Inference:  groups.inference,
		Kind:       groups.kind,
		Model:      groups.model,
		Label:      groups.label,
		Weights:    groups.weights,
	}
	cfg.Traffic = &n.traffic
	cfg.SpoolDir = n.cfg.DataDir
	cfg.ClusterID = n.dir.Identity.ClusterID
	cfg.Revoked = n.machine.CertificateRevoked
	cfg.KeyRemoved = n.newKeyCheck()
	cfg.Outdated = n.newOutdatedCheck()
	n.virtualAddress = n.newVirtualAddress()
	cfg.VirtualAddress = n.virtualAddress
	// Waiting for a restore is not a loss of quorum: the local instance may have the wrong model.
	cfg.Quorum = func() bool {
		_, leader := n.Leader()
		return leader != "" || n.discovery.CheckRestored() != nil
	}
	for i, in := range n.cfg.Instances {
		n.log.Info("fencing mode", "group", in.Group, "fence", in.Attach.Fence)
		secure, err := in.Attach.TLS()
		if err != nil {
			return err
		}
		key, err := preset.OpenKey(in.Attach.KeyFile)
		if err != nil {
			return err
		}
		cfg.Instances = append(cfg.Instances, serverside.Instance{
			Group:            in.Group,
			Address:          in.Address,
			GRPCAddress:      in.GRPCAddress,
			TLS:              secure,
			Authorization:    key.Header,
			KeyHeader:        key.HeaderName,
			HealthPath:       in.Attach.HealthPath(in.Address),
			Kind:             in.Attach.Kind,
			Capacity:         in.Capacity,
			Weight:           in.Weight,
			Status:           func() serverside.InstanceStatus { return n.instanceStatus(in.Group) },
			Version:          func() string { return n.modelVersion(in) },
			LoadedModels:     n.loadedModels(in),
			SurvivesDemotion: survivesDemotion(in),
			RewriteHost:      kinds.Of(in.Attach.Kind).LocalHostOnly,
			// The holder is there before anything is served.
			Lease:  func() (uint64, bool) { return n.gateLease(in.Group) },
			Holds:  func(epoch uint64) bool { return n.holds(in.Group, epoch) },
			Ready:  func() bool { return n.holders[in.Group].Awake() && !n.missedChanges().server },
			Warmed: func() { n.holders[in.Group].NoteWarmed() },
			AwaitLease: func(ctx context.Context, epoch uint64) bool {
				return n.awaitLease(ctx, in, epoch)
			},
			Turns: func(ctx context.Context) ([]string, error) {
				info, err := n.instances[i].Info(ctx)
				return info.Turns, err
			},
			Available: func() bool {
				phase := n.holders[in.Group].Status().Phase
				return phase != "draining" && phase != "fencing"
			},
		})
	}
	err := n.openGateClient(&cfg)
	if err == nil {
		n.gate, err = proxy.New(cfg)
	}
	return err
}

// missEvery is how long a group may have no instance, in a cluster that this node has caught up
// with, until that is said.
const missEvery = 10 * time.Second

// missGroups says once to which groups the gate leads requests although no node has an instance
// there: clients would only see that they wait. It ends then, and with ctx.
func (n *Node) missGroups(ctx context.Context, every time.Duration) error {
	caughtUp := false
	for retry.Sleep(ctx, every) == nil {
		if !caughtUp {
			caughtUp, _ = n.Ready()
			continue
		}
		for _, group := range n.gate.Groups() {
			if len(n.machine.Instances(group)) == 0 {
				n.log.Warn("the gate routes requests to a group that has no model server on any node: "+
					"they wait, then get 503. "+
					"Start one with --group, or select another group with --gate-group or gate.routes",
					"group", group)
			}
		}
		break
	}
	return nil
}

// GateAddress is where clients reach the gate, as bound; empty if there is none.
func (n *Node) GateAddress() string {
	if n.gateListener == nil {
		return ""
	}
	return n.gateListener.Addr().String()
}

// tellGate is how a holder tells its gate of a role.
func (n *Node) tellGate(group string) func(holder.Role) {
	if n.gate == nil {
		return nil
	}
	return func(r holder.Role) {
		if r.Paused {
			n.gate.Paused(group)
		} else {
			n.gate.RoleChanged(group, r.Kind == holder.RoleStandby && !n.keepsRole(group))
		}
	}
}

// requestsOf are those that the gate has brought to the instance of a group; nil if there is no
// gate. Most servers cannot wait for them themselves.
func (n *Node) requestsOf(group string) holder.Requests {
	if n.gate == nil {
		return nil
	}
	fences := slices.ContainsFunc(n.cfg.Instances, func(in InstanceConfig) bool {
		return in.Group == group && in.Attach.Fence == adapter.FenceGate
	})
	return requests{node: n, gate: n.gate, group: group, fences: fences}
}

type requests struct {
	node   *Node
	gate   *proxy.Gate
	group  string
	fences bool
}

// Fences implements holder.Requests.
func (r requests) Fences() bool { return r.fences }

// Running implements holder.Requests.
func (r requests) Running() int { return r.gate.Running(r.group) }

// Drained implements holder.Requests.
func (r requests) Drained(ctx context.Context) error {
	if r.node.keepsRole(r.group) {
		return nil // they go on under the next process's lease
	}
	if err := r.gate.Drained(ctx, r.group); err != nil {
		return err
	}
	return r.node.awaitInherited(ctx, r.group)
}

// Cut implements holder.Requests.
func (r requests) Cut() { r.gate.Cut(r.group) }

// groupsSeen is what the gate knows of the cluster.
type groupsSeen struct{ n *Node }

// Primary implements routing.Cluster.
func (s groupsSeen) Primary(group string) routing.Primary {
	p := s.n.sighted(group, s.recorded(group))
	s.n.addOutlook(group, &p)
	r, _ := s.n.machine.Rollout(group)
	p.InRollout = rollout.Active(r)
	return p
}

// recorded is the primary that the local state shows.
func (s groupsSeen) recorded(group string) routing.Primary {
	g, ok := s.n.machine.Group(group)
	p := routing.Primary{Epoch: g.GetEpoch(), Holder: g.GetHolder(), Exists: ok}
	if !ok {
		ready, _ := s.n.Ready()
		p.Exists = !ready
	}
	// Of its own lease a gate asks Instance.Lease. To ask the clock is a system call.
	holder := g.GetHolder()
	if g.GetPhase() != pb.GroupPhase_GROUP_PHASE_SERVING {
		return p
	}
	if holder == s.n.cfg.NodeID {
		p.Node = holder
	} else if late, over := s.n.services.Overdue(g); !over {
		p.Node = holder
		p.Silent = late
	}
	return p
}

// Standbys implements routing.Cluster. Gates at the main site send no read requests to another site.
func (s groupsSeen) Standbys(group string) []string {
	ready := s.ready(group)
	offSite := s.n.members.OffSite()
	if len(offSite) == 0 || offSite.Has(s.n.cfg.NodeID) {
		return ready
	}
	g, _ := s.n.machine.Group(group)
	return slices.DeleteFunc(ready, offSite.In(g, s.n.machine.Instances(group)).Has)
}

// ready returns the ready standbys. Only its own node says how an instance is: what is recorded of
// one whose host is lost stays as it was.
func (s groupsSeen) ready(group string) []string {
	primary := s.Primary(group).Node
	var ready []string
	for _, in := range s.n.machine.Instances(group) {
		id := in.GetNodeId()
		if in.GetState() == pb.InstanceState_INSTANCE_STATE_READY &&
			id != primary &&
			(id == s.n.cfg.NodeID || s.n.members.Answers(raft.ServerID(id))) {
			ready = append(ready, id)
		}
	}
	return ready
}

// candidates implements routing.Live.Candidates.
func (s groupsSeen) candidates(group string) []string {
	g, _ := s.n.machine.Group(group)
	r, _ := s.n.machine.Rollout(group)
	ready := s.ready(group)
	weights := s.weights(group)
	return slices.DeleteFunc(eligibility.Substitutes(g, r, s.comparable(g), s.n.members.OffSite()),
		func(id string) bool { return !slices.Contains(ready, id) || weights.IsOutsider(id) })
}

// Peer implements routing.Cluster.
func (s groupsSeen) Peer(node string) (routing.Peer, bool) {
	if node == s.n.cfg.NodeID {
		return routing.Peer{Address: s.n.gateAdvertise()}, true
	}
	return s.n.gates.find(node)
}

// Changed implements routing.Cluster. Gates that move are found by the next attempt.
func (s groupsSeen) Changed() <-chan struct{} { return s.n.machine.Changed() }

// gates are those of the other nodes, as they have said.
type gates struct {
	mu    sync.RWMutex
	known map[string]routing.Peer
	// replaced counts the changes of known gates.
	replaced atomic.Uint64
}

func (g *gates) find(node string) (routing.Peer, bool) {
	g.mu.RLock()
	defer g.mu.RUnlock()
	p, ok := g.known[node]
	return p, ok
}

func (g *gates) all() map[string]routing.Peer {
	g.mu.RLock()
	defer g.mu.RUnlock()
	return maps.Clone(g.known)
}

// learn reports whether that is news.
func (g *gates) learn(node string, p routing.Peer) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.known == nil {
		g.known = map[string]routing.Peer{}
	}
	before, ok := g.known[node]
	if before == p || !ok && len(g.known) >= datadir.MaxAddresses {
		return false
	}
	g.known[node] = p
	if ok {
		g.replaced.Add(1)
	}
	return true
}

func (g *gates) forget(node string) {
	g.mu.Lock()
	defer g.mu.Unlock()
	delete(g.known, node)
}

// helloToMember is hello with what only members of the cluster may know.
func (n *Node) helloToMember() *peerpb.HelloRequest {
	hello := n.discovery.Introduce()
	hello.Weights = n.weights.Greeting(n.cfg.NodeID)
	if n.gate != nil {
		hello.Gate = &peerpb.Gate{
			Address:           n.gateAdvertise(),
			Pass:              n.gate.Pass(),
			CertificateSha256: []byte(n.gate.Certificate()),
		}
		if c := n.cfg.Gate.Certificate; c != nil {
			hello.Gate.CertificateSha256 = c.sum()
		}
	}
	return hello
}

func (n *Node) gateAdvertise() string {
	if n.cfg.Gate.Advertise != "" {
		return n.cfg.Gate.Advertise
	}
	bound := n.GateAddress()
	host, port, err := net.SplitHostPort(bound)
	if err != nil || !unspecified(host) {
		return bound
	}
	host, _, err = net.SplitHostPort(n.advertise)
	if err != nil {
		return bound
	}
	return net.JoinHostPort(host, port)
}

// hasGate reports whether a node has a gate, as far as is known here.
func (n *Node) hasGate(id string) bool {
	if id == n.cfg.NodeID {
		return n.gate != nil
	}
	_, known := n.gates.find(id)
	return known
}

// learnGate remembers the gate of a member of this cluster.
func (n *Node) learnGate(hello *peerpb.HelloRequest) {
	g := hello.GetGate()
	mine := n.dir.Identity.ClusterID()
	if g == nil || mine == "" || hello.GetClusterId() != mine {
		return
	}
	if err := checkAddress("gate", g.GetAddress(), false); err != nil {
		n.log.Warn("cannot use the gate of a peer", "peer", hello.GetNodeId(), "error", err)
		return
	}
	if n.gates.learn(hello.GetNodeId(), routing.Peer{
		Address:     g.GetAddress(),
		Pass:        g.GetPass(),
		Certificate: string(g.GetCertificateSha256()),
	}) {
		n.discovery.GreetSoon(hello.GetNodeId()) // a gate that has just started does not know the one here
	}
}
