// SPDX-License-Identifier: Apache-2.0

package clientside

import (
	"net/http"

	"github.com/hastate/hastate/gate/resume"
	"github.com/hastate/hastate/internal/engine/kinds"
	"github.com/hastate/hastate/internal/gate/clientside/capability"
	"github.com/hastate/hastate/internal/gate/dialect"
	"github.com/hastate/hastate/internal/gate/exchange"
	"github.com/hastate/hastate/internal/gate/upstream"
)

// probeSubject describes the server at dest for a probe of what it can continue. fields are those of
// the request's fields that the probe must include.
func (g *Gate) probeSubject(call *call, dest target, request *dialect.Request, fields string) capability.Subject {
	node := dest.name(g.cfg.Node)
	kind := g.cfg.Cluster.Kind(call.Group)
	if dest.local != nil {
		kind = kinds.Of(dest.local.Kind) // the group may have several
	}
	return capability.Subject{
		Group:     call.Group,
		Node:      node,
		Kind:      kind,
		Model:     g.cfg.Cluster.Model(call.Group, node),
		Epoch:     dest.epoch,
		Remote:    dest.local == nil,
		Fields:    fields,
		Calls:     call.Resume == resume.Always && request.Tools,
		NoWarning: call.Resume == resume.Always, // the warning would advise that mode
	}
}

// ProbeUsage returns a function that reports whether the group's servers send the usage chunk even
// if a request does not ask for it. The client's own stream may not show this, because the gate has
// added that option to it. So a probe requests one token without the option, in the background.
// No stream waits for it. sent is the request of the current attempt.
func (g *Gate) ProbeUsage(request *exchange.Exchange, sent *http.Request) (forced func() bool) {
	group := request.Group
	if !g.cfg.Cluster.Kind(group).MayForceUsage() || request.Result.Fallback == exchange.FallbackURL {
		return func() bool { return false }
	}

	// The probe goes to the server that has responded. If this gate has chosen that server, the
	// call knows its node. If another gate has chosen it, there is no call, and it is the local
	// one.
	g.probes.ProbeUsage(request, func() upstream.Channel {
		if call := callOf(request); call != nil {
			return g.sideChannel(call.servedBy, sent)
		}
		return g.serverSide.Channel(sent)
	})
	return func() bool { return g.probes.ForcesUsage(group) }
}
