// SPDX-License-Identifier: Apache-2.0

package clientside

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"maps"
	"net/http"
	"sync"
	"time"

	"github.com/hastate/hastate/gate/resume"
	"github.com/hastate/hastate/internal/engine/prefill"
	"github.com/hastate/hastate/internal/gate/dialect"
	"github.com/hastate/hastate/internal/gate/protocol"
	"github.com/hastate/hastate/internal/gate/upstream"
)

const (
	// prefillTTL is how long a probe serves new streams.
	prefillTTL = 5 * time.Minute
	// recentPrefill is how long a probe serves continuations. It is shorter than a server's
	// restart, and long enough that the streams of one failure share a probe.
	recentPrefill = 20 * time.Second
	// conversionTimeout bounds how long text waits for the check of its request's conversion.
	conversionTimeout = 2 * time.Second
	// maxVariants bounds the probes that new streams cause at one server within prefillTTL.
	maxVariants = 8
	// maxPrefillProbes bounds the cache, whose keys depend on requests.
	maxPrefillProbes = 256
)

// prefillProbes runs and caches the probes that show what a server can continue. Concurrent streams
// share a probe.
type prefillProbes struct {
	// running has the goroutines of the probes.
	running sync.WaitGroup

	// mu guards the fields below.
	mu     sync.Mutex
	byKey  map[prefillKey]*prefillProbe
	closed bool
}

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
	// noWarning keeps the result out of Gate.Warnings, which advises resume.Always. It is set for
	// streams that have that mode, and for the usage probe.
	noWarning bool
}

func (k prefillKey) withoutFields() prefillKey {
	clear(k.fields[:])
	clear(k.variant[:])
	return k
}

// prefillProbe is one probe, which may still be running.
type prefillProbe struct {
	key    prefillKey
	began  time.Time
	cancel context.CancelFunc
	// previous is the result of the expired probe that this one renews, or the zero value.
	previous prefill.Support
	// done is closed once support and err are set.
	done    chan struct{}
	support prefill.Support
	err     error
}

// finished reports whether support and err may be read.
func (p *prefillProbe) finished() bool {
	select {
	case <-p.done:
		return true
	default:
		return false
	}
}

// reusable reports whether the probe is still running, or has succeeded and began within maxAge.
func (p *prefillProbe) reusable(maxAge time.Duration) bool {
	if !p.finished() {
		return true
	}
	return p.err == nil && time.Since(p.began) < maxAge
}

// wait returns the result of the probe, or the cause of ctx if that ends first.
func (p *prefillProbe) wait(ctx context.Context) (prefill.Support, error) {
	select {
	case <-p.done:
		return p.support, p.err
	case <-ctx.Done():
		return prefill.Support{}, context.Cause(ctx)
	}
}

// probePrefill returns a recent probe of what the server at dest can continue, for a continuation.
// req is the request of an attempt there, and fields are those of its fields that the probe must
// include. It does not block.
func (g *Gate) probePrefill(call *call, dest target, req *http.Request, fields string) *prefillProbe {
	key := g.probeKey(call, dest, fields)
	newChannel := func() upstream.Channel { return g.sideChannel(dest, req) }
	return g.prefills.start(key, recentPrefill, newChannel, probeWith(dest, fields))
}

// probeAhead is probePrefill for a stream that is starting. The result is only a forecast, so a
// probe with similar fields will do.
func (g *Gate) probeAhead(call *call, dest target, req *http.Request, fields string) *prefillProbe {
	key := g.probeKey(call, dest, fields)
	newChannel := func() upstream.Channel { return g.sideChannel(dest, req) }

	probes := &g.prefills
	probes.mu.Lock()
	defer probes.mu.Unlock()
	if probe := probes.similar(key); probe != nil {
		return probe
	}
	return probes.startLocked(key, prefillTTL, newChannel, probeWith(dest, fields))
}

func (g *Gate) probeKey(call *call, dest target, fields string) prefillKey {
	node := dest.name(g.cfg.Node)
	return prefillKey{
		group:     call.Group,
		node:      node,
		model:     g.cfg.Cluster.Model(call.Group, node),
		epoch:     dest.epoch,
		fields:    sha256.Sum256([]byte(fields)),
		variant:   sha256.Sum256([]byte(dialect.ProbeVariant(fields))),
		noWarning: call.Resume == resume.Always,
	}
}

// probeFunc sends the requests of a probe.
type probeFunc func(context.Context, upstream.Channel) (prefill.Support, error)

func probeWith(dest target, fields string) probeFunc {
	return func(ctx context.Context, server upstream.Channel) (prefill.Support, error) {
		if dest.local == nil {
			result, err := examineRemotely(ctx, server, fields)
			if err != nil {
				return prefill.Support{}, err
			}
			if result.Support != nil {
				return *result.Support, nil
			}
		}
		return prefill.Probe(server.Poster(ctx), fields)
	}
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
func (p *prefillProbes) similar(key prefillKey) *prefillProbe {
	if exact := p.byKey[key]; exact != nil && exact.reusable(prefillTTL) {
		return exact
	}
	var first *prefillProbe
	count := 0
	for other, probe := range p.byKey {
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

// checkConversion is for a server that can continue a request only after its conversion to a chat
// request. It returns a second probe, which checks that the conversion leaves the prompt unchanged.
// first is the finished probe of that server. It returns nil if the request needs no conversion. It
// does not block.
func (p *prefillProbes) checkConversion(
	first *prefillProbe,
	newChannel func() upstream.Channel,
	request *dialect.Request,
) *prefillProbe {
	support := first.support
	contentKinds := request.Conversion(support)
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
		support.OtherPrompt = dialect.IsObstacle(err)
		return support, nil
	}
	return p.start(key, prefillTTL, newChannel, run)
}

// start returns the probe for a key. Unless the cached one is reusable, it calls newChannel for a
// channel to the server, and then run in the background. If it cannot start a probe, it returns one
// that has failed.
func (p *prefillProbes) start(
	key prefillKey,
	maxAge time.Duration,
	newChannel func() upstream.Channel,
	run probeFunc,
) *prefillProbe {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.startLocked(key, maxAge, newChannel, run)
}

// startLocked is start for a caller that holds mu.
func (p *prefillProbes) startLocked(
	key prefillKey,
	maxAge time.Duration,
	newChannel func() upstream.Channel,
	run probeFunc,
) *prefillProbe {
	cached := p.byKey[key]
	if cached != nil && cached.reusable(maxAge) {
		return cached
	}

	// A full cache keeps only the probes that are running.
	if len(p.byKey) >= maxPrefillProbes {
		maps.DeleteFunc(p.byKey, func(_ prefillKey, other *prefillProbe) bool { return other.finished() })
	}

	probe := &prefillProbe{key: key, began: time.Now(), done: make(chan struct{})}
	if cached != nil && cached.err == nil {
		probe.previous = cached.support
	}
	if p.closed || len(p.byKey) >= maxPrefillProbes {
		probe.err = errors.New("the gate is stopping, or too many checks are running")
		close(probe.done)
		return probe
	}

	// The probe outlives the request that has started it.
	ctx, cancel := context.WithCancel(context.Background())
	server := newChannel()
	probe.cancel = cancel
	p.byKey[key] = probe
	p.running.Go(func() {
		defer close(probe.done)
		defer cancel()
		probe.support, probe.err = run(ctx, server)
	})
	return probe
}

// latestByServer returns the latest successful probe of each server, except for those with
// noWarning. Its keys have only group, node and model.
func (p *prefillProbes) latestByServer() map[prefillKey]*prefillProbe {
	p.mu.Lock()
	defer p.mu.Unlock()
	latest := map[prefillKey]*prefillProbe{}
	for key, probe := range p.byKey {
		if key.noWarning || !probe.finished() || probe.err != nil {
			continue
		}
		server := prefillKey{group: key.group, node: key.node, model: key.model}
		if latest[server] == nil || probe.began.After(latest[server].began) {
			latest[server] = probe
		}
	}
	return latest
}

// close cancels the running probes and waits for them. Later probes fail at once.
func (p *prefillProbes) close() {
	p.mu.Lock()
	p.closed = true
	for _, probe := range p.byKey {
		probe.cancel()
	}
	p.mu.Unlock()
	p.running.Wait()
}
