// SPDX-License-Identifier: Apache-2.0

// Package capability finds out what a model server can do: continue a response, and report usage
// unasked. Its probes run in the background, and concurrent streams share them.
package capability

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"sync"
	"time"

	"github.com/hastate/hastate/internal/engine/kinds"
	"github.com/hastate/hastate/internal/engine/prefill"
	"github.com/hastate/hastate/internal/gate/dialect"
	"github.com/hastate/hastate/internal/gate/protocol"
	"github.com/hastate/hastate/internal/gate/routing"
	"github.com/hastate/hastate/internal/gate/upstream"
)

const (
	// prefillTTL is how long a probe serves new streams.
	prefillTTL = 5 * time.Minute
	// RecentAge is how long a probe serves continuations. It is shorter than a server's
	// restart, and long enough that the streams of one failure share a probe.
	RecentAge = 20 * time.Second
	// conversionTimeout bounds how long text waits for the check of its request's conversion.
	conversionTimeout = 2 * time.Second
	// maxVariants bounds the probes that new streams cause at one server within prefillTTL.
	maxVariants = 8
	// maxPrefillProbes bounds the cache, whose keys depend on requests.
	maxPrefillProbes = 256
)

// Cache runs and caches the probes that show what a server can continue. Concurrent streams
// share a probe.
type Cache struct {
	// running has the goroutines of the probes.
	running sync.WaitGroup
	// forcedUsage maps each group that ProbeUsage has checked to a bool: whether its servers send
	// the usage chunk unasked.
	forcedUsage sync.Map

	// mu guards the fields below.
	mu     sync.Mutex
	byKey  map[prefillKey]*Probe
	closed bool
}

// NewCache returns a cache without probes.
func NewCache() *Cache { return &Cache{byKey: map[prefillKey]*Probe{}} }

// prefillKey has all that the result of a probe depends on.
type prefillKey struct {
	group string
	node  string
	model string
	epoch uint64
	// fields is the hash of the request's fields that the probe includes.
	fields [sha256.Size]byte
	// variant is the hash of their dialect.ProbeVariant.
	variant [sha256.Size]byte
	// conversion is zero, except in the check of a conversion: the hash of the kinds of content.
	conversion [sha256.Size]byte
	// calls is set if the probe includes tool calls.
	calls bool
	// noWarning keeps the result out of Warnings, which advises resume.Always. It is set for
	// streams that have that mode, and for the usage probe.
	noWarning bool
}

func (k prefillKey) withoutFields() prefillKey {
	clear(k.fields[:])
	clear(k.variant[:])
	return k
}

// Probe is one probe, which may still be running.
type Probe struct {
	key    prefillKey
	began  time.Time
	cancel context.CancelFunc
	// Previous is the result of the expired probe that this one renews, or the zero value.
	Previous prefill.Support
	// done is closed once support and err are set.
	done    chan struct{}
	support prefill.Support
	err     error
}

// Finished reports whether the probe has its result.
func (p *Probe) Finished() bool {
	select {
	case <-p.done:
		return true
	default:
		return false
	}
}

// reusable reports whether the probe is still running, or has succeeded and began within maxAge.
func (p *Probe) reusable(maxAge time.Duration) bool {
	if !p.Finished() {
		return true
	}
	return p.err == nil && time.Since(p.began) < maxAge
}

// Failed reports whether a probe that has finished got no result.
func (p *Probe) Failed() bool { return p.err != nil }

// Support returns the result of a probe that has finished.
func (p *Probe) Support() prefill.Support { return p.support }

// Wait returns the result of the probe, or the cause of ctx if that ends first.
func (p *Probe) Wait(ctx context.Context) (prefill.Support, error) {
	select {
	case <-p.done:
		return p.support, p.err
	case <-ctx.Done():
		return prefill.Support{}, context.Cause(ctx)
	}
}

// Subject is what a probe examines.
type Subject struct {
	Group string
	Node  string
	Kind  kinds.Kind
	// Model is the server's model version.
	Model string
	// Epoch is the lease under which the server is the primary, or 0.
	Epoch uint64
	// Remote is set if the server is behind another node's gate.
	Remote bool
	// Fields are those of a request's fields that the probe must include.
	Fields string
	// Calls is set if the probe must include tool calls.
	Calls bool
	// NoWarning keeps the result out of Warnings.
	NoWarning bool
}

func (s Subject) key() prefillKey {
	return prefillKey{
		group:     s.Group,
		node:      s.Node,
		model:     s.Model,
		epoch:     s.Epoch,
		fields:    sha256.Sum256([]byte(s.Fields)),
		variant:   sha256.Sum256([]byte(dialect.ProbeVariant(s.Fields))),
		calls:     s.Calls,
		noWarning: s.NoWarning,
	}
}

// Examines reports whether the probe is that of a subject.
func (p *Probe) Examines(subject Subject) bool { return p.key == subject.key() }

// Recent returns a recent probe of what a server can continue, for a continuation. If it starts one,
// it calls newChannel for a channel to the server. It does not block.
func (c *Cache) Recent(subject Subject, newChannel func() upstream.Channel) *Probe {
	return c.start(subject.key(), RecentAge, newChannel, subject.probe)
}

// Forecast is Recent for a stream that is starting, for which a probe with similar fields will do.
func (c *Cache) Forecast(subject Subject, newChannel func() upstream.Channel) *Probe {
	key := subject.key()
	c.mu.Lock()
	defer c.mu.Unlock()
	if probe := c.similar(key); probe != nil {
		return probe
	}
	return c.startLocked(key, prefillTTL, newChannel, subject.probe)
}

// probeFunc sends the requests of a probe.
type probeFunc func(context.Context, upstream.Channel) (prefill.Support, error)

// probe is the probeFunc of what the server can continue.
func (s Subject) probe(ctx context.Context, server upstream.Channel) (prefill.Support, error) {
	support, err := s.probeText(ctx, server)
	if err == nil && s.Calls {
		support.Calls, err = prefill.ProbeCalls(server.Poster(ctx), s.Fields, support)
	}
	return support, err
}

// probeText is probe without tool calls.
func (s Subject) probeText(ctx context.Context, server upstream.Channel) (prefill.Support, error) {
	if s.Remote {
		result, err := examineRemotely(ctx, server, s.Fields)
		if err != nil {
			return prefill.Support{}, err
		}
		if result.Support != nil {
			return *result.Support, nil
		}
	}
	return prefill.Probe(prefill.RenderOnly(server.Poster(ctx), s.Kind), s.Fields)
}

// examineRemotely has the gate beside a server run the probe. The result is empty if the response
// is any other, as when that gate's checks refuse the request.
func examineRemotely(ctx context.Context, server upstream.Channel, fields string) (protocol.Examination, error) {
	const timeout = 4 * upstream.RenderTimeout // that gate limits each of the probe's requests
	server.Header = server.Header.Clone()
	server.Header.Set(protocol.HeaderExamine, "1")
	_, body, err := server.Do(ctx, timeout, http.MethodPost, protocol.ExaminePath, []byte(fields))

	var result protocol.Examination
	if json.Unmarshal(body, &result) != nil {
		result.Support = nil
	}
	return result, err
}

// similar returns a current probe of the key's server and variant, or nil. Once that server has had
// maxVariants probes, its first one stands for all other variants. The caller holds mu.
func (c *Cache) similar(key prefillKey) *Probe {
	if exact := c.byKey[key]; exact != nil && exact.reusable(prefillTTL) {
		return exact
	}
	var first *Probe
	count := 0
	for other, probe := range c.byKey {
		if other.withoutFields() != key.withoutFields() || !probe.reusable(prefillTTL) {
			continue
		}
		if other.variant == key.variant {
			return probe
		}
		count++
		if first == nil || probe.began.Before(first.began) {
			first = probe
		}
	}
	if count < maxVariants {
		return nil
	}
	return first
}

// CheckConversion is for a server that can continue a request only after its conversion to a chat
// request. It returns a second probe, which checks that the conversion leaves the prompt unchanged.
// first is the finished probe of that server. It returns nil if the request needs no conversion. It
// does not block.
func (c *Cache) CheckConversion(
	first *Probe,
	newChannel func() upstream.Channel,
	request *dialect.Request,
) *Probe {
	support := first.support
	forText := request.Conversion(support)
	contentKinds := cmp.Or(forText, request.CallConversion(support))
	if contentKinds == "" {
		return nil
	}

	// Requests with the same kinds of content convert equally well, and share the probe.
	key := first.key
	key.conversion = sha256.Sum256([]byte(contentKinds))
	run := func(ctx context.Context, server upstream.Channel) (prefill.Support, error) {
		ctx, cancel := context.WithTimeout(ctx, conversionTimeout)
		defer cancel()
		// Only an obstacle fails the check, so a server that is too busy to respond passes. That is
		// safe, because every continuation is checked again.
		err := request.CheckConversion(support, server.Poster(ctx))
		if dialect.IsObstacle(err) {
			support.OtherPrompt = forText != ""
			support.Calls = prefill.CallSyntax{}
		}
		return support, nil
	}
	return c.start(key, prefillTTL, newChannel, run)
}

// start returns the probe for a key. Unless the cached one is reusable, it calls newChannel for a
// channel to the server, and then run in the background. If it cannot start a probe, it returns one
// that has failed.
func (c *Cache) start(
	key prefillKey,
	maxAge time.Duration,
	newChannel func() upstream.Channel,
	run probeFunc,
) *Probe {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.startLocked(key, maxAge, newChannel, run)
}

// startLocked is start for a caller that holds mu.
func (c *Cache) startLocked(
	key prefillKey,
	maxAge time.Duration,
	newChannel func() upstream.Channel,
	run probeFunc,
) *Probe {
	cached := c.byKey[key]
	if cached != nil && cached.reusable(maxAge) {
		return cached
	}

	// A full cache keeps only the probes that are running.
	if len(c.byKey) >= maxPrefillProbes {
		maps.DeleteFunc(c.byKey, func(_ prefillKey, other *Probe) bool { return other.Finished() })
	}

	probe := &Probe{key: key, began: time.Now(), done: make(chan struct{})}
	if cached != nil && cached.err == nil {
		probe.Previous = cached.support
	}
	if c.closed || len(c.byKey) >= maxPrefillProbes {
		probe.err = errors.New("the gate is stopping, or too many checks are running")
		close(probe.done)
		return probe
	}

	// The probe outlives the request that has started it.
	ctx, cancel := context.WithCancel(context.Background())
	server := newChannel()
	probe.cancel = cancel
	c.byKey[key] = probe
	c.running.Go(func() {
		defer close(probe.done)
		defer cancel()
		probe.support, probe.err = run(ctx, server)
	})
	return probe
}

// latestByServer returns the latest successful probe of each server, except for those with
// noWarning. Its keys have only group, node and model.
func (c *Cache) latestByServer() map[prefillKey]*Probe {
	c.mu.Lock()
	defer c.mu.Unlock()
	latest := map[prefillKey]*Probe{}
	for key, probe := range c.byKey {
		if key.noWarning || !probe.Finished() || probe.err != nil {
			continue
		}
		server := prefillKey{group: key.group, node: key.node, model: key.model}
		if latest[server] == nil || probe.began.After(latest[server].began) {
			latest[server] = probe
		}
	}
	return latest
}

// Warnings names the servers that could not continue a response when they were last probed. self is
// this gate's node.
func (c *Cache) Warnings(self string, cluster *routing.View) (lines []string) {
	for server, probe := range c.latestByServer() {
		// A probe says nothing about a server that has loaded another model since.
		if !probe.support.Text && server.model == cluster.Model(server.group, server.node) {
			lines = append(lines, fmt.Sprintf(
				"gate %s: streams of group %s on %s need --gate-resume always to survive a failover: %s",
				self, server.group, server.node, probe.support))
		}
	}
	return lines
}

// Wait waits for the running probes.
func (c *Cache) Wait() { c.running.Wait() }

// Close cancels the running probes and waits for them. Later probes fail at once.
func (c *Cache) Close() {
	c.mu.Lock()
	c.closed = true
	for _, probe := range c.byKey {
		probe.cancel()
	}
	c.mu.Unlock()
	c.Wait()
}
