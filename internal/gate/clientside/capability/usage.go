// SPDX-License-Identifier: Apache-2.0

package capability

import (
	"bytes"
	"context"
	"net/http"

	"github.com/hastate/hastate/internal/engine/prefill"
	"github.com/hastate/hastate/internal/gate/dialect"
	"github.com/hastate/hastate/internal/gate/exchange"
	"github.com/hastate/hastate/internal/gate/upstream"
)

// ForcesUsage reports whether ProbeUsage has found that a group's servers send the usage chunk even
// if a request does not ask for it.
func (c *Cache) ForcesUsage(group string) bool {
	stored, _ := c.forcedUsage.Load(group)
	hasUsage, _ := stored.(bool)
	return hasUsage
}

// ProbeUsage requests one token without usage from the server of a request, unless its group has a
// recent probe. It calls newChannel for a channel to that server, and does not block.
func (c *Cache) ProbeUsage(request *exchange.Exchange, newChannel func() upstream.Channel) {
	// The probe outlives the request, so it copies what it needs.
	group := request.Group
	path := request.Info.ServerPath
	model := request.Info.ModelName
	isChat := request.Info.Dialect == dialect.Chat
	run := func(ctx context.Context, server upstream.Channel) (prefill.Support, error) {
		post := server.Poster(ctx)
		status, events, err := post(path, dialect.UsageProbeRequest(model, isChat))
		if err == nil && status == http.StatusOK {
			c.forcedUsage.Store(group, hasUsageChunk(events))
		}
		return prefill.Support{}, err
	}

	// The cache of the prefill probes runs this one too, so that streams share it. It finds no
	// prefill.Support, and Warnings must not take that for a server that cannot continue.
	key := prefillKey{group: group, noWarning: true}
	c.start(key, prefillTTL, newChannel, run)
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
