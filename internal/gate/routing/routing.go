// SPDX-License-Identifier: Apache-2.0

// Package routing is what a gate knows about its cluster: each group's servers, and how to reach
// other gates.
package routing

import (
	"encoding/hex"
	"maps"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hastate/hastate/internal/engine/kinds"
	"github.com/hastate/hastate/internal/engine/weights"
)

// Cluster is what a node knows about the others. Each request calls it, so it must not block.
type Cluster interface {
	// Primary returns a group's primary. Its Node is empty while none is known.
	Primary(group string) Primary
	// Standbys are the nodes whose instances are ready and are not the primary.
	Standbys(group string) []string
	// Peer says how to reach a node's gate, or returns false if none is known.
	// Of this node, only the address is used, to tell which servers share its host.
	Peer(node string) (Peer, bool)
	// Changed is closed at the next change of any result above. Call it before the others.
	Changed() <-chan struct{}
}

// Primary is the node that serves a group, as far as this node knows.
type Primary struct {
	Node string
	// Epoch is the group's newest, even if no node serves under it.
	Epoch uint64
	// Exists is set if there is such a group, or this node's state may be too old to tell.
	Exists bool
	// Silent is set if the node's renewal is overdue. Its host may be lost.
	Silent bool
	// Holder is the node that Epoch was granted to, whether it serves or not. It may be empty.
	Holder string
	// Starting is set while there is no primary, but a spare or a server that it covers is being
	// started, or a new server is slow with its first request. It is also set while the primary is a
	// spare that is handing over.
	Starting bool `json:",omitempty"`
	// Restarting is set while there is no primary, but a node is restarting a server that has worked.
	Restarting bool `json:",omitempty"`
	// AnyRestarting is Restarting, but is also set while there is a primary.
	AnyRestarting bool `json:",omitempty"`
	// InRollout is set while a rollout or its way back may replace the version of any server.
	InRollout bool `json:",omitempty"`
	// HasSpare is set if the group has a spare, which starts once the group has no server.
	HasSpare bool `json:",omitempty"`
	// SpareFailed is set while there is no primary, and a spare of the group cannot start.
	SpareFailed bool `json:",omitempty"`
}

// MaxStartWait is how long a starting server extends a request's hold time. It allows for another
// group's spare to drain, and for two of the longest starts.
const MaxStartWait = 30 * time.Minute

// TimeoutReason returns what a client is told after it has waited in vain. The error of a failed
// start is left to status, because it can quote the server's command.
func (p Primary) TimeoutReason(waited time.Duration) string {
	reason := "timed out after waiting " + waited.String()
	switch {
	case p.Starting || p.Restarting:
		return reason + " for a model server to start (see hactl status)"
	case p.SpareFailed:
		return reason + ", and the model's spare fails to start (see hactl status)"
	}
	return reason
}

// Peer is how to reach the gate of another node.
type Peer struct {
	// Address is host:port.
	Address string
	// Pass is the secret that the gate expects from other gates.
	Pass string
	// Certificate is the SHA-256 of its TLS certificate, or empty if it serves plaintext.
	Certificate string
	// Process identifies the gate's process, if Pass may change while that runs.
	Process string `json:",omitempty"`
}

// Table is a copy of what a gate knows about the cluster. Processes of different releases exchange
// it as JSON.
type Table struct {
	Groups map[string]Group
	// Peers have their Certificate in hex, because JSON strings cannot hold raw bytes.
	Peers map[string]Peer
}

// Group is the part of a Table for one group: what the methods of a View return for it.
type Group struct {
	Primary    Primary
	Standbys   []string
	Candidates []string
	Members    []string
	// Models has the model version of each node.
	Models map[string]string
	// Labels has Live.Label of each node, where that is not its model version.
	Labels    map[string]string `json:",omitempty"`
	Inference bool
	Kind      string        `json:",omitempty"`
	Weights   weights.Group `json:",omitzero"`
}

// Live is a node's own knowledge. Only Cluster is required.
type Live struct {
	Cluster Cluster
	// Candidates returns the ready standbys of a group that could replace its primary and have the
	// same model, best first. It must not block. If it is nil, Cluster.Standbys is used.
	Candidates func(group string) []string
	// Members returns the nodes over which a group is balanced, in priority order, whether they
	// respond or not. It must not block. If it is nil, they are the primary and Candidates.
	Members func(group string) []string
	// Expects reports whether a node's server works, or is expected back from a restart. It must not
	// block. If it is nil, that holds for the Members.
	Expects func(group, node string) bool
	// Quorum reports whether this node is in contact with a quorum. It must not block. If it is
	// nil, a quorum is assumed.
	Quorum func() bool
	// Inference reports whether a group's instances are inference servers, which makes resume.Auto
	// its default. It must not block, and may be nil.
	Inference func(group string) bool
	// Kind returns the name of the preset that all instances of a group share, or "". It must not block,
	// and may be nil.
	Kind func(group string) string
	// Model identifies the model version of a node's instance. A response continues only on the
	// same one. It must not block. If it is nil, all instances count as equal.
	Model func(group, node string) string
	// Label returns what Model would without the model's digest. It must not block, and may be nil.
	Label func(group, node string) string
	// Weights identifies the weights of a group's servers. It must not block, and may be nil.
	Weights func(group string) weights.Group
}

// View reads a node's own knowledge until Follow gives it a table. No method blocks.
type View struct {
	Live     Live
	table    atomic.Pointer[Table]
	noQuorum atomic.Bool
	// mu guards roles.
	mu    sync.Mutex
	roles chan struct{}
}

// Follow makes the view read t from now on.
func (v *View) Follow(t *Table, quorum bool) {
	v.noQuorum.Store(!quorum)
	v.table.Store(t)
	v.Notify()
}

// Following reports whether Follow was called: in an application gate, and in a gate that a reload
// has retired.
func (v *View) Following() bool { return v.table.Load() != nil }

// RolesChanged is closed at the next Notify.
func (v *View) RolesChanged() <-chan struct{} {
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.roles == nil {
		v.roles = make(chan struct{})
	}
	return v.roles
}

// Notify announces a change that Changed does not signal.
func (v *View) Notify() {
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.roles != nil {
		close(v.roles)
		v.roles = nil
	}
}

// Changed implements Cluster.
func (v *View) Changed() <-chan struct{} {
	if v.Following() {
		return nil
	}
	return v.Live.Cluster.Changed()
}

// Primary implements Cluster.
func (v *View) Primary(group string) Primary {
	if t := v.table.Load(); t != nil {
		return t.Groups[group].Primary
	}
	return v.Live.Cluster.Primary(group)
}

// Standbys implements Cluster.
func (v *View) Standbys(group string) []string {
	if t := v.table.Load(); t != nil {
		return slices.Clone(t.Groups[group].Standbys)
	}
	return v.Live.Cluster.Standbys(group)
}

// Peer implements Cluster.
func (v *View) Peer(node string) (Peer, bool) {
	if t := v.table.Load(); t != nil {
		p, ok := t.Peers[node]
		sum, err := hex.DecodeString(p.Certificate)
		p.Certificate = string(sum)
		return p, ok && err == nil
	}
	return v.Live.Cluster.Peer(node)
}

// Candidates returns the standbys that may serve in place of a group's primary, best first.
func (v *View) Candidates(group string) []string {
	if t := v.table.Load(); t != nil {
		return slices.Clone(t.Groups[group].Candidates)
	}
	if v.Live.Candidates == nil {
		return v.Standbys(group)
	}
	return v.Live.Candidates(group)
}

// Members returns the nodes over which a group is balanced, in priority order.
func (v *View) Members(group string) []string {
	if t := v.table.Load(); t != nil {
		return slices.Clone(t.Groups[group].Members)
	}
	if v.Live.Members == nil {
		return slices.DeleteFunc(append([]string{v.Primary(group).Node}, v.Candidates(group)...),
			func(node string) bool { return node == "" })
	}
	return v.Live.Members(group)
}

// Expects reports whether a node's server works, or is expected back from a restart.
func (v *View) Expects(group, node string) bool {
	if v.Following() || v.Live.Expects == nil {
		return slices.Contains(v.Members(group), node)
	}
	return v.Live.Expects(group, node)
}

// Quorum reports whether the cluster can elect a primary.
func (v *View) Quorum() bool {
	if v.Following() {
		return !v.noQuorum.Load()
	}
	return v.Live.Quorum == nil || v.Live.Quorum()
}

// Inference reports whether a group's instances are inference servers.
func (v *View) Inference(group string) bool {
	if t := v.table.Load(); t != nil {
		return t.Groups[group].Inference
	}
	return v.Live.Inference != nil && v.Live.Inference(group)
}

// Kind returns what is known about the servers of a group.
func (v *View) Kind(group string) kinds.Kind { return kinds.Of(v.KindName(group)) }

// KindName returns the preset that all servers of a group share, or "".
func (v *View) KindName(group string) string {
	if t := v.table.Load(); t != nil {
		return t.Groups[group].Kind
	}
	if v.Live.Kind == nil {
		return ""
	}
	return v.Live.Kind(group)
}

// Model identifies the model version of a node's instance.
func (v *View) Model(group, node string) string {
	if t := v.table.Load(); t != nil {
		return t.Groups[group].Models[node]
	}
	if v.Live.Model == nil {
		return ""
	}
	return v.Live.Model(group, node)
}

// Table copies the view. In the copy, the node self is called alias.
func (v *View) Table(groups []string, peers map[string]Peer, self, alias string) *Table {
	t := &Table{Groups: map[string]Group{}, Peers: map[string]Peer{}}
	rename := func(node string) string {
		if node == self {
			return alias
		}
		return node
	}
	renameAll := func(nodes []string) (renamed []string) {
		for _, node := range nodes {
			renamed = append(renamed, rename(node))
		}
		return renamed
	}
	for _, group := range groups {
		p := v.Primary(group)
		models := map[string]string{alias: v.Model(group, self)}
		labels := map[string]string{alias: v.label(group, self)}
		p.Node = rename(p.Node)
		p.Holder = rename(p.Holder)
		for node, peer := range peers {
			peer.Certificate = hex.EncodeToString([]byte(peer.Certificate))
			t.Peers[rename(node)] = peer
			models[rename(node)] = v.Model(group, node)
			labels[rename(node)] = v.label(group, node)
		}
		maps.DeleteFunc(labels, func(node, label string) bool { return label == "" || label == models[node] })
		t.Groups[group] = Group{
			Primary:    p,
			Standbys:   renameAll(v.Standbys(group)),
			Candidates: renameAll(v.Candidates(group)),
			Members:    renameAll(v.Members(group)),
			Models:     models,
			Labels:     labels,
			Inference:  v.Inference(group),
			Kind:       v.KindName(group),
			Weights:    v.Weights(group).Renamed(rename),
		}
	}
	return t
}

// HostOf returns the host in an address or a Host header, in lower case.
func HostOf(s string) string {
	if host, _, err := net.SplitHostPort(s); err == nil {
		s = host
	}
	return strings.ToLower(strings.TrimSuffix(s, "."))
}

// UnknownModel reports whether a model's identity has neither name nor version.
func UnknownModel(id string) bool { return id == "" || id == ":" }
