// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"maps"
	"slices"
	"time"

	"github.com/hastate/hastate/gate/internal/clientlimit"
	"github.com/hastate/hastate/gate/internal/protocol"
)

// memberURL stands for a fallback URL. An application gate sends such requests through a member,
// which has the URL's key.
const memberURL = "https://member"

// AppTable is what a member tells an application gate. Processes of different releases exchange it
// as JSON.
type AppTable struct {
	RoutingTable
	// Settings have no keys, key hashes or fallback URLs.
	Settings Settings
	// Node is the member. HasServer is set if it has a model server, whose requests its Settings
	// govern.
	Node      string
	HasServer bool
	Quorum    bool
}

// AppTable returns this gate's routes. peers must include this gate. The result has their secrets:
// see WithPasses.
func (r *Reloader) AppTable(groups []string, peers map[string]Peer) *AppTable {
	c := &r.g.cfg
	view := r.g.shared.Cluster
	t := &AppTable{
		RoutingTable: *r.g.table(groups, peers, c.Node),
		Node:         c.Node,
		HasServer:    len(c.Instances) > 0,
		Quorum:       view.Quorum(),
	}
	t.Settings = Settings{
		Group:             c.Group,
		Routes:            slices.Clone(c.Routes),
		Resume:            c.Resume,
		Warm:              c.Warm,
		Balance:           c.Balance,
		StoreResponses:    c.StoreResponses,
		Fallback:          c.Fallback.forApp(),
		Protect:           c.Protect,
		AllowPaths:        c.AllowPaths,
		DenyPaths:         c.DenyPaths,
		IgnoreGroupHeader: c.IgnoreGroupHeader,
		Limits:            c.Limits,
	}
	// They follow each process's memory.
	t.Settings.Limits.Requests = 0
	t.Settings.Limits.KeptBytes = 0
	if c.Clients != nil || len(c.Routes) == 0 {
		t.Settings.Clients = c.Clients.forApp(c.APIKeys != nil)
	}
	for i, route := range c.Routes {
		t.Settings.Routes[i].Fallback = route.Fallback.forApp()
		t.Settings.Routes[i].Clients = route.Clients.forApp(c.APIKeys != nil)
	}
	return t
}

// WithPasses returns a copy in which the gates' secrets are replaced by passes for one certificate.
func (t *AppTable) WithPasses(certificate string, expires time.Time) *AppTable {
	out := *t
	out.Peers = maps.Clone(t.Peers)
	for node, peer := range out.Peers {
		peer.Pass = protocol.AppPass(peer.Pass, certificate, expires.Unix())
		out.Peers[node] = peer
	}
	return &out
}

// forApp returns the fallback of a gate that has no server and no secrets. f may be nil.
func (f *Fallback) forApp() *Fallback {
	var out Fallback
	if f != nil && slices.Contains(f.Targets, FallbackStandby) {
		out.Targets = append(out.Targets, FallbackStandby)
	}
	if f.URL() != "" {
		out.Targets = append(out.Targets, memberURL)
		out.Model = f.Model
	}
	if out.Targets == nil {
		return nil
	}
	return &out
}

// forApp returns the limits of a gate that cannot look up the names of keys, and so tells clients
// apart by the keys themselves. They then also take turns in its queue. l may be nil.
func (l *ClientLimits) forApp(keys bool) *ClientLimits {
	if !keys {
		return l
	}
	var out ClientLimits
	if l != nil {
		out = *l
	}
	if out.Key == "" || clientlimit.IsAPIKey(out.Key) {
		out.Key = "api-key"
	}
	return &out
}
