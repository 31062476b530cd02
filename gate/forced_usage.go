// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"bytes"
	"context"
	"net/http"
	"time"

	"github.com/hastate/hastate/gate/internal/dialect"
	"github.com/hastate/hastate/gate/internal/usage"
	"github.com/hastate/hastate/internal/servers/prefill"
)

// usageProbeWait is until when after its start a group's first probe may delay the end of a stream.
const usageProbeWait = time.Second

// probeUsage returns a function that reports whether the group's servers send the usage chunk unasked.
// A stream for which the gate has asked cannot show that, so it requests one token without that option,
// in the background. sent is the request of the current attempt.
func (g *Gate) probeUsage(x *exchange, sent *http.Request) (forced func() bool) {
	if !x.hideUsage || !g.cfg.kindOf(x.Group).MayForceUsage() || x.by.fallback == fallbackURL {
		return func() bool { return false }
	}
	group, path, model, chat := x.Group, x.ServerPath, x.ModelName, x.Dialect == dialect.Chat
	open := func() sideChannel { return g.sideChannel(x.by, sent) }
	// It shares the cache of the other probes. With always set, it causes no warning.
	probe := g.prefills.start(prefillKey{group: group, always: true}, prefillTTL, open, func(ctx context.Context, server sideChannel) (prefill.Support, error) {
		request := map[string]any{"model": model, "stream": true, "max_tokens": 1}
		if chat {
			request["messages"] = []map[string]string{{"role": "user", "content": "Hello"}}
		} else {
			request["prompt"] = "Hello"
		}
		status, stream, err := server.poster(ctx)(path, jsonLine(request))
		if err == nil && status == http.StatusOK {
			hasUsage := false
			for line := range bytes.Lines(stream) {
				hasUsage = hasUsage || new(usage.Counts).Event(bytes.TrimPrefix(line, []byte("data:")))
			}
			g.forcedUsage.Store(group, hasUsage)
		}
		return prefill.Support{}, err
	})
	return func() bool {
		if _, known := g.forcedUsage.Load(group); !known {
			ctx, cancel := context.WithDeadline(x.out.Context(), probe.began.Add(usageProbeWait))
			defer cancel()
			_, _ = probe.wait(ctx) // without a result, the chunk is dropped
		}
		hasUsage, _ := g.forcedUsage.Load(group)
		return hasUsage == true
	}
}
