// SPDX-License-Identifier: Apache-2.0

package clientside

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"sync"
	"time"

	"github.com/hastate/hastate/gate/internal/dialect"
	"github.com/hastate/hastate/gate/internal/exchange"
	"github.com/hastate/hastate/gate/internal/jsonscan"
	"github.com/hastate/hastate/gate/internal/upstream"
	"github.com/hastate/hastate/gate/internal/usage"
	"github.com/hastate/hastate/gate/resume"
	"github.com/hastate/hastate/internal/servers/prefill"
)

const (
	// prefillTTL is how long a probe serves new streams. A continuation asks for a recent one.
	prefillTTL = 5 * time.Minute
	// recentPrefill is shorter than a server's restart, and long enough that the streams of one
	// failure share a probe.
	recentPrefill = 20 * time.Second
	// conversionTimeout bounds how long text waits for the check of its request's conversion.
	conversionTimeout = 2 * time.Second
	// maxPrefillProbes bounds the cache, whose keys depend on requests.
	maxPrefillProbes = 256
)

// prefillProbes caches what servers can continue. Concurrent streams share a probe.
type prefillProbes struct {
	running sync.WaitGroup
	// mu guards the fields below.
	mu     sync.Mutex
	byKey  map[prefillKey]*prefillProbe
	closed bool
}

type prefillKey struct {
	group  string
	node   string
	model  string
	epoch  uint64
	fields [sha256.Size]byte
	// always is set for streams with resume.Always, which survive on any server.
	always bool
}

type prefillProbe struct {
	key    prefillKey
	began  time.Time
	cancel context.CancelFunc
	// expired is the result of the probe that this one renews, or the zero value.
	expired prefill.Support
	// done is closed once support and err are set.
	done    chan struct{}
	support prefill.Support
	err     error
}

func (p *prefillProbe) finished() bool {
	select {
	case <-p.done:
		return true
	default:
		return false
	}
}

func (p *prefillProbe) wait(ctx context.Context) (prefill.Support, error) {
	select {
	case <-p.done:
		return p.support, p.err
	case <-ctx.Done():
		return prefill.Support{}, context.Cause(ctx)
	}
}

// probePrefill returns a probe of the server at t that is running, or succeeded within maxAge. req
// is the request of an attempt there. It does not block.
func (g *Gate) probePrefill(x *call, t target, req *http.Request, fields string, maxAge time.Duration) *prefillProbe {
	group := x.Group
	node := t.name(g.cfg.Node)
	key := prefillKey{
		group, node, g.cfg.Cluster.Model(group, node), t.epoch, sha256.Sum256([]byte(fields)),
		x.Resume == resume.Always,
	}
	return g.prefills.start(
		key,
		maxAge,
		func() upstream.Channel { return g.sideChannel(t, req) },
		func(ctx context.Context, server upstream.Channel) (prefill.Support, error) {
			return prefill.Probe(server.Poster(ctx), fields)
		},
	)
}

// checkConversion follows a finished probe with one that shows whether that server keeps the prompt
// of requests like r when they are converted to chat. It returns nil if r needs no conversion. It
// does not block.
func (c *prefillProbes) checkConversion(
	first *prefillProbe,
	open func() upstream.Channel,
	r *dialect.Request,
) *prefillProbe {
	key := first.key
	support := first.support
	kinds := r.Conversion(support)
	if kinds == "" {
		return nil
	}
	key.fields = sha256.Sum256([]byte(r.ProbeFields + kinds))
	return c.start(key, prefillTTL, open, func(ctx context.Context, server upstream.Channel) (prefill.Support, error) {
		ctx, cancel := context.WithTimeout(ctx, conversionTimeout)
		defer cancel()
		// A busy server is assumed to pass. Every continuation is checked again.
		support.OtherPrompt = dialect.IsObstacle(r.CheckConversion(support, server.Poster(ctx)))
		return support, nil
	})
}

// start runs a probe in the background, unless one with that key is running or succeeded within
// maxAge.
func (c *prefillProbes) start(
	key prefillKey,
	maxAge time.Duration,
	open func() upstream.Channel,
	run func(context.Context, upstream.Channel) (prefill.Support, error),
) *prefillProbe {
	c.mu.Lock()
	defer c.mu.Unlock()
	old := c.byKey[key]
	if old != nil && (!old.finished() || old.err == nil && time.Since(old.began) < maxAge) {
		return old
	}
	if len(c.byKey) >= maxPrefillProbes {
		maps.DeleteFunc(c.byKey, func(_ prefillKey, p *prefillProbe) bool { return p.finished() })
	}
	p := &prefillProbe{key: key, began: time.Now(), done: make(chan struct{})}
	if old != nil && old.err == nil {
		p.expired = old.support
	}
	if c.closed || len(c.byKey) >= maxPrefillProbes {
		p.err = errors.New("the gate is stopping, or too many checks are running")
		close(p.done)
		return p
	}
	ctx, cancel := context.WithCancel(context.Background()) // it outlives the request
	server := open()
	p.cancel = cancel
	c.byKey[key] = p
	c.running.Go(func() {
		defer close(p.done)
		defer cancel()
		p.support, p.err = run(ctx, server)
	})
	return p
}

func (c *prefillProbes) close() {
	defer c.running.Wait()
	c.mu.Lock()
	defer c.mu.Unlock()
	c.closed = true
	for _, p := range c.byKey {
		p.cancel()
	}
}

// Warnings names the requests that crash servers, the differences within pools, and the servers
// that cannot continue a response.
func (g *Gate) Warnings() []string {
	latest := map[prefillKey]*prefillProbe{}
	g.prefills.mu.Lock()
	for key, p := range g.prefills.byKey {
		server := prefillKey{group: key.group, node: key.node, model: key.model}
		if !key.always &&
			p.finished() &&
			p.err == nil &&
			(latest[server] == nil || p.began.After(latest[server].began)) {
			latest[server] = p
		}
	}
	g.prefills.mu.Unlock()
	lines := g.cfg.Suspects.Warnings(time.Now())
	for _, p := range g.pools {
		lines = append(lines, p.warnings()...)
	}
	for server, p := range latest {
		if !p.support.Text && server.model == g.cfg.Cluster.Model(server.group, server.node) {
			lines = append(
				lines,
				fmt.Sprintf("gate %s: streams of group %s on %s need --gate-resume always to survive a failover: %s",
					g.cfg.Node, server.group, server.node, p.support),
			)
		}
	}
	slices.Sort(lines)
	return lines
}

// usageProbeWait bounds how long a group's first probe may delay the end of a stream, counted from
// the probe's start.
const usageProbeWait = time.Second

// ProbeUsage returns a function that reports whether the group's servers send the usage chunk
// unasked. A stream for which the gate has asked cannot show that, so it requests one token without
// that option, in the background. sent is the request of the current attempt.
func (g *Gate) ProbeUsage(client context.Context, x *exchange.Exchange, sent *http.Request) (forced func() bool) {
	if !g.cfg.Cluster.Kind(x.Group).MayForceUsage() || x.Result.Fallback == exchange.FallbackURL {
		return func() bool { return false }
	}
	group := x.Group
	path := x.Info.ServerPath
	model := x.Info.ModelName
	chat := x.Info.Dialect == dialect.Chat
	open := func() upstream.Channel {
		if c := callOf(x); c != nil {
			return g.sideChannel(c.by, sent)
		}
		return g.server.Channel(sent)
	}
	// It shares the cache of the other probes. With always set, it causes no warning.
	probe := g.prefills.start(
		prefillKey{group: group, always: true},
		prefillTTL,
		open,
		func(ctx context.Context, server upstream.Channel) (prefill.Support, error) {
			request := map[string]any{"model": model, "stream": true, "max_tokens": 1}
			if chat {
				request["messages"] = []map[string]string{{"role": "user", "content": "Hello"}}
			} else {
				request["prompt"] = "Hello"
			}
			status, stream, err := server.Poster(ctx)(path, jsonscan.Line(request))
			if err == nil && status == http.StatusOK {
				hasUsage := false
				for line := range bytes.Lines(stream) {
					hasUsage = hasUsage || new(usage.Counts).Event(bytes.TrimPrefix(line, []byte("data:")))
				}
				g.forcedUsage.Store(group, hasUsage)
			}
			return prefill.Support{}, err
		},
	)
	return func() bool {
		if _, known := g.forcedUsage.Load(group); !known {
			ctx, cancel := context.WithDeadline(client, probe.began.Add(usageProbeWait))
			defer cancel()
			_, _ = probe.wait(ctx) // without a result, the chunk is dropped
		}
		hasUsage, _ := g.forcedUsage.Load(group)
		return hasUsage == true
	}
}
