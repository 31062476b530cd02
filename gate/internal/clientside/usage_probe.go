// SPDX-License-Identifier: Apache-2.0

package clientside

import (
	"bytes"
	"context"
	"net/http"
	"time"

	"github.com/hastate/hastate/gate/internal/dialect"
	"github.com/hastate/hastate/gate/internal/exchange"
	"github.com/hastate/hastate/gate/internal/jsonscan"
	"github.com/hastate/hastate/gate/internal/upstream"
	"github.com/hastate/hastate/gate/internal/usage"
	"github.com/hastate/hastate/internal/servers/prefill"
)

// usageProbeWait bounds how long a group's first probe may delay the end of a stream, counted from
// the probe's start.
const usageProbeWait = time.Second

// ProbeUsage returns a function that reports whether the group's servers send the usage chunk even
// if a request does not ask for it. The client's own stream cannot show this, because the gate has
// added that option to it. So a probe requests one token without the option, in the background.
// client is the context of the client's request, and sent is the request of the current attempt.
func (g *Gate) ProbeUsage(client context.Context, request *exchange.Exchange, sent *http.Request) (forced func() bool) {
	group := request.Group
	if !g.cfg.Cluster.Kind(group).MayForceUsage() || request.Result.Fallback == exchange.FallbackURL {
		return func() bool { return false }
	}
	awaitProbe := g.startUsageProbe(request, sent)

	return func() bool {
		if _, known := g.forcedUsage.Load(group); !known {
			awaitProbe(client)
		}
		// Without a result this is false, and the client does not get the chunk.
		stored, _ := g.forcedUsage.Load(group)
		hasUsage, _ := stored.(bool)
		return hasUsage
	}
}

// startUsageProbe starts a usage probe for the request's group, unless there is a recent one. The
// probe stores its result in forcedUsage. await returns when the probe has ended, usageProbeWait
// after its start, or when its context ends.
func (g *Gate) startUsageProbe(request *exchange.Exchange, sent *http.Request) (await func(context.Context)) {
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
		status, events, err := post(path, oneTokenRequest(model, isChat))
		if err == nil && status == http.StatusOK {
			g.forcedUsage.Store(group, hasUsageChunk(events))
		}
		return prefill.Support{}, err
	}

	// The cache of the prefill probes runs this one too, so that streams share it. It finds no
	// prefill.Support, and Warnings must not take that for a server that cannot continue.
	key := prefillKey{group: group, noWarning: true}
	probe := g.prefills.start(key, prefillTTL, newChannel, run)
	return func(ctx context.Context) {
		ctx, cancel := context.WithDeadline(ctx, probe.began.Add(usageProbeWait))
		defer cancel()
		_, _ = probe.wait(ctx) // the result is in forcedUsage
	}
}

// oneTokenRequest returns the body of a chat or completion request for a stream of one token.
func oneTokenRequest(model string, isChat bool) []byte {
	request := map[string]any{"model": model, "stream": true, "max_tokens": 1}
	if isChat {
		request["messages"] = []map[string]string{{"role": "user", "content": "Hello"}}
	} else {
		request["prompt"] = "Hello"
	}
	return jsonscan.Line(request)
}

// hasUsageChunk reports whether a stream of server-sent events has a usage chunk.
func hasUsageChunk(events []byte) bool {
	for line := range bytes.Lines(events) {
		var counts usage.Counts
		if counts.Event(bytes.TrimPrefix(line, []byte("data:"))) {
			return true
		}
	}
	return false
}
