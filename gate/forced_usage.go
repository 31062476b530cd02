// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"bytes"
	"context"
	"net/http"
	"sync"
	"time"

	"github.com/tidwall/gjson"

	"github.com/hastate/hastate/gate/internal/dialect"
	"github.com/hastate/hastate/gate/internal/usage"
)

const (
	// usageProbeTimeout bounds how long the end of a stream waits for the probe.
	usageProbeTimeout = time.Second
	// usageProbeTTL is how long its result serves, and usageProbeRetry is the pause after a failed one.
	usageProbeTTL, usageProbeRetry = 5 * time.Minute, 30 * time.Second
)

// forcedUsage knows the groups whose servers send the usage chunk unasked. The stream of a request to
// which the gate has added include_usage cannot show that, so it asks for one token without that option.
type forcedUsage struct {
	// byGroup holds a *usageProbe.
	byGroup sync.Map
}

type usageProbe struct {
	// mu is held during a probe.
	mu      sync.Mutex
	forced  bool
	expires time.Time
}

// check reports whether the server would have sent a usage chunk anyway. sent is the request of x's first response.
func (f *forcedUsage) check(g *Gate, x *exchange, sent *http.Request, chunk []byte) bool {
	if !g.cfg.kindOf(x.Group).MayForceUsage() || x.by.fallback == fallbackURL {
		return false
	}
	stored, _ := f.byGroup.LoadOrStore(x.Group, new(usageProbe))
	p, _ := stored.(*usageProbe)
	p.mu.Lock()
	defer p.mu.Unlock()
	if time.Now().Before(p.expires) {
		return p.forced
	}
	if x.stream != nil {
		sent = x.stream.sent
	}
	request := map[string]any{"model": gjson.GetBytes(chunk, "model").Str, "stream": true, "max_tokens": 1, "prompt": "Hello"}
	if x.Dialect == dialect.Chat {
		delete(request, "prompt")
		request["messages"] = []map[string]string{{"role": "user", "content": "Hello"}}
	}
	status, stream, err := g.sideChannel(x.by, sent).do(context.WithoutCancel(sent.Context()), usageProbeTimeout, http.MethodPost, x.ServerPath, jsonLine(request))
	if p.expires = time.Now().Add(usageProbeRetry); err == nil && status == http.StatusOK {
		p.forced, p.expires = false, time.Now().Add(usageProbeTTL)
		for line := range bytes.Lines(stream) {
			p.forced = p.forced || new(usage.Counts).Event(bytes.TrimPrefix(line, []byte("data:")))
		}
	}
	return p.forced
}
