// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"maps"
	"slices"
	"time"

	"github.com/hastate/hastate/internal/gate/clientlimit"
	"github.com/hastate/hastate/internal/gate/protocol"
	"github.com/hastate/hastate/internal/gate/routing"
)

// memberURL stands for a fallback URL. An application gate sends such requests through a member,
// which has the URL's key.
const memberURL = "https://member"

// AppTable is what a member tells an application gate. Processes of different releases exchange it
// as JSON.
type AppTable struct {
	routing.Table
	// Settings have no keys, key hashes or fallback URLs.
	Settings Settings
	// KeyOptions has the options of each name of an API key that has some, as in the key file. It is
	// nil if the member has no keys.
	KeyOptions map[string]string
	// Node is the member.
	Node string
	// HasServer is set if the member has a model server, whose requests its Settings govern.
	HasServer bool
	// Quorum is set if the member is in contact with a quorum.
	Quorum bool
	// Outdated is set if the member has missed a change of its Settings or keys.
	Outdated bool `json:",omitempty"`
}

// AppTable returns this gate's routes. peers must include this gate. The result has their secrets:
// see WithPasses.
func (g *Gate) AppTable(groups []string, peers map[string]routing.Peer) *AppTable {
	cfg := &g.cfg
	settings := cfg.forApp()
	if !g.shared.Limits.HoldTimeIsSet {
		settings.Limits.HoldTime = 0 // the application gate must see that it is the default too
	}
	if !g.keptBytesIsSet {
		settings.Limits.KeptBytes = 0
	}
	return &AppTable{
		Table:      *g.shared.Cluster.Table(groups, peers, cfg.Node, cfg.Node),
		Settings:   settings,
		KeyOptions: cfg.APIKeys.options(),
		Node:       cfg.Node,
		HasServer:  len(cfg.Instances) > 0,
		Quorum:     g.shared.Cluster.Quorum(),
	}
}

// WithPasses returns a copy in which the gates' secrets are replaced by passes for one certificate.
func (t *AppTable) WithPasses(certificate string, expires time.Time) *AppTable {
	out := *t
	out.Peers = maps.Clone(t.Peers)
	for node, peer := range out.Peers {
		peer.Process = protocol.ProcessID(peer.Pass)
		peer.Pass = protocol.AppPass(peer.Pass, certificate, expires.Unix())
		out.Peers[node] = peer
	}
	return &out
}

// forApp returns the settings that an application gate needs in order to route like this gate.
func (s *Settings) forApp() Settings {
	out := Settings{
		Group:             s.Group,
		Routes:            slices.Clone(s.Routes),
		Groups:            s.Groups,
		Resume:            s.Resume,
		InferenceResume:   s.InferenceResume,
		StreamText:        s.StreamText,
		Warm:              s.Warm,
		Balance:           s.Balance,
		StoreResponses:    s.StoreResponses,
		Fallback:          fallbackForApp(s.Fallback),
		Protect:           s.Protect,
		ProtectInference:  s.ProtectInference,
		AllowPaths:        s.AllowPaths,
		DenyPaths:         s.DenyPaths,
		IgnoreGroupHeader: s.IgnoreGroupHeader,
		Limits:            s.Limits,
		AccessLog:         s.AccessLog,
	}

	// One application gate may carry the requests of all nodes, so only its own memory limits them.
	out.Limits.Requests = 0

	// With API keys, forApp returns limits even where there were none. If there are routes, the
	// default route must not gain any that way: Validate would refuse them if one of the routes
	// matches every request.
	hasKeys := s.APIKeys != nil
	if s.Clients != nil || len(s.Routes) == 0 {
		out.Clients = s.Clients.forApp(hasKeys)
	}
	for i, route := range s.Routes {
		out.Routes[i].Fallback = fallbackForApp(route.Fallback)
		out.Routes[i].Clients = route.Clients.forApp(hasKeys)
	}
	return out
}

// fallbackForApp returns the fallback of a gate that has no server and no secrets, or nil if no
// target is left. f may be nil.
func fallbackForApp(f *Fallback) *Fallback {
	if f == nil {
		return nil
	}
	var out Fallback
	if slices.Contains(f.Targets, FallbackStandby) {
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

// forApp returns the limits for an application gate, which tells clients apart by their API keys
// unless it has looked up their names. With keys it returns limits even if l is nil, so that the
// clients take turns in that gate's queue.
func (l *ClientLimits) forApp(hasKeys bool) *ClientLimits {
	if !hasKeys {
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
