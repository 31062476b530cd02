// SPDX-License-Identifier: Apache-2.0

package clientside

import (
	"bytes"
	"context"
	"net/http"

	"github.com/hastate/hastate/internal/engine/prefill"
	"github.com/hastate/hastate/internal/gate/dialect"
	"github.com/hastate/hastate/internal/gate/exchange"
	"github.com/hastate/hastate/internal/gate/upstream"
)

// ProbeUsage returns a function that reports whether the group's servers send the usage chunk even
// if a request does not ask for it. The client's own stream may not show this, because the gate has
// added that option to it. So a probe requests one token without the option, in the background.
// No stream waits for it. sent is the request of the current attempt.
func (g *Gate) ProbeUsage(request *exchange.Exchange, sent *http.Request) (forced func() bool) {
	group := request.Group
	if !g.cfg.Cluster.Kind(group).MayForceUsage() || request.Result.Fallback == exchange.FallbackURL {
		return func() bool { return false }
	}
	g.startUsageProbe(request, sent)

	return func() bool {
		// Without a result this is false, and the client does not get the chunk.
		stored, _ := g.forcedUsage.Load(group)
		hasUsage, _ := stored.(bool)
		return hasUsage
	}
}

// startUsageProbe starts a usage probe for the request's group, unless there is a recent one. The
// probe stores its result in forcedUsage.
func (g *Gate) startUsageProbe(request *exchange.Exchange, sent *http.Request) {
	// The probe goes to the server that has responded. If this gate has chosen that server, the
	// call knows its node. If another gate has chosen it, there is no call, and it is the local
	// one.
	newChannel := func() upstream.Channel {
		if call := callOf(request); call != nil {
			return g.sideChannel(call.servedBy, sent)
		}
		return g.serverSide.Channel(sent)
	}

	// The probe outlives the request, so it copies what it needs.
	group := request.Group
	path := request.Info.ServerPath
	model := request.Info.ModelName
	isChat := request.Info.Dialect == dialect.Chat
	run := func(ctx context.Context, server upstream.Channel) (prefill.Support, error) {
		post := server.Poster(ctx)
		status, events, err := post(path, dialect.UsageProbeRequest(model, isChat))
		if err == nil && status == http.StatusOK {
			g.forcedUsage.Store(group, hasUsageChunk(events))
		}
		return prefill.Support{}, err
	}

	// The cache of the prefill probes runs this one too, so that streams share it. It finds no
	// prefill.Support, and Warnings must not take that for a server that cannot continue.
	key := prefillKey{group: group, noWarning: true}
	g.prefills.start(key, prefillTTL, newChannel, run)
}

// hasUsageChunk reports whether a stream of server-sent events has a usage chunk.
func hasUsageChunk(events []byte) bool {
	for line := range bytes.Lines(events) {
		var counts dialect.UsageCounts
		if counts.Event(bytes.TrimPrefix(line, []byte("data:"))) {
			return true
		}
	}
	return false
}
