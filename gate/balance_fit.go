// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"context"
	"fmt"
	"net/http"
	"slices"
	"strings"

	"github.com/hastate/hastate/gate/internal/balance"
	"github.com/hastate/hastate/internal/servers"
)

// revertingPenalty divides the weight of a server whose version is being rolled back.
const revertingPenalty = 8

// detectOffer asks the server for its models. It keeps what it knows if there is no list.
func (b *localServer) detectOffer(ctx context.Context, c sideChannel) {
	if !servers.Of(b.Kind).OpenAI {
		return
	}
	if status, body, err := c.do(ctx, dialTimeout, http.MethodGet, "/v1/models", nil); err == nil && status == http.StatusOK {
		b.offer.Store(new(balance.ReadOffer(body)))
	}
}

// describe adds to a report what the server can serve.
func (b *localServer) describe(r *balance.Report) {
	if offer := b.offer.Load(); offer != nil {
		r.Offer = *offer
	}
	s := b.status()
	if r.Incoming = s.Incoming; s.Reverting {
		r.Weight /= revertingPenalty
	}
}

func (p *pool) version(node string) string {
	if p.cfg.Model == nil {
		return ""
	}
	return p.cfg.Model(p.group, node)
}

// fitting returns those of the servers that can serve a request, in the same order. It may change all.
func (p *pool) fitting(x *exchange, all []balance.Server) []balance.Server {
	only := func(fits func(balance.Server) bool) {
		all = slices.DeleteFunc(all, func(s balance.Server) bool { return !fits(s) })
	}
	// prefer narrows the servers unless that leaves none. The request then gets a server's own response.
	prefer := func(fits func(balance.Server) bool) {
		if slices.ContainsFunc(all, func(s balance.Server) bool { return fits(s) && !x.fallback.avoids(p.target(s.Node)) }) {
			only(fits)
		}
	}
	if x.needsOneVersion() {
		version := p.primaryVersion(all)
		only(func(s balance.Server) bool { return p.version(s.Node) == version })
	} else if stream := x.stream; stream != nil && stream.stream.Delivered() {
		prefer(func(s balance.Server) bool { return p.version(s.Node) == stream.model })
	}
	only(x.refusals.allow)
	if x.ModelName != "" && slices.ContainsFunc(all, func(s balance.Server) bool { return s.Lists(x.ModelName) }) {
		prefer(func(s balance.Server) bool { return !s.Lacks(x.ModelName) })
	}
	if x.races != nil && x.races.Active() {
		only(func(s balance.Server) bool {
			return !s.Stalled && !p.silent(s.Node) && s.Node != x.racesNode
		})
		// The other servers of a host are likely to hang with the first.
		prefer(func(s balance.Server) bool { return p.host(s.Node) != p.host(x.racesNode) })
	}
	if version := p.upgraded.Get(x.balanced.key); version != "" {
		prefer(func(s balance.Server) bool { return s.Incoming && p.version(s.Node) == version })
	}
	if x.Generates && twoVersions(all) {
		// All gates agree on a conversation's first choice, and a rollout upgrades that server once.
		incoming := balance.First(all, x.balanced.key).Incoming
		prefer(func(s balance.Server) bool { return s.Incoming == incoming })
	}
	return all
}

// twoVersions reports whether a rollout has reached some of the servers, but not all.
func twoVersions(all []balance.Server) bool {
	return slices.ContainsFunc(all, func(s balance.Server) bool { return s.Incoming != all[0].Incoming })
}

// needsOneVersion reports whether a client may compare a request's result with others, as with vectors and scores.
func (x *exchange) needsOneVersion() bool {
	return x.ModelSpecific || x.grpc || strings.HasSuffix(x.ServerPath, "/infer") || strings.HasPrefix(x.ServerPath, "/predictions/")
}

// primaryVersion returns the version of the primary, or of the servers that could replace it.
func (p *pool) primaryVersion(all []balance.Server) string {
	inRollout := func(s balance.Server) bool { return s.Incoming || p.version(s.Node) != p.version(all[0].Node) }
	if len(all) > 0 && !slices.ContainsFunc(all, inRollout) {
		return p.version(all[0].Node)
	}
	primary := p.cfg.Cluster.Primary(p.group)
	for _, node := range append([]string{primary.Node, primary.Holder}, p.cfg.candidates(p.group)...) {
		if node != "" && !unknownModel(p.version(node)) {
			return p.version(node)
		}
	}
	return ""
}

// canContinue reports whether one of others could take a stream from the server with that report.
func (p *pool) canContinue(from balance.Report, others []balance.Server) func(x *exchange, version string) bool {
	return func(x *exchange, version string) bool {
		return slices.ContainsFunc(others, func(s balance.Server) bool {
			return p.version(s.Node) == version && (!from.Lists(x.ModelName) || !s.Lacks(x.ModelName))
		})
	}
}

// warnings names the differences between the group's servers that cost it capacity. They are the same
// at every gate.
func (p *pool) warnings() (lines []string) {
	all, members := p.servers(), p.members()
	if len(all) == 0 || !p.reportsStatus(all) {
		return nil
	}
	for _, difference := range balance.Differences(all) {
		lines = append(lines, fmt.Sprintf("group %s has %s: configure all of them alike", p.group, difference))
	}
	for _, node := range p.cfg.Cluster.Standbys(p.group) {
		if own, common := p.version(node), p.version(all[0].Node); own != common && !slices.Contains(members, node) {
			lines = append(lines, fmt.Sprintf("the model server of group %s on %s gets no requests, because it has model %.100q and the pool has %.100q: "+
				"load that model there, or give the server a --group of its own", p.group, node, strings.TrimSuffix(own, ":"), strings.TrimSuffix(common, ":")))
		}
	}
	return lines
}
