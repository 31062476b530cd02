// SPDX-License-Identifier: Apache-2.0

// Package keynames tells an application gate the names of its clients' API keys. That gate has no
// keys, so it asks the members, and caches their responses.
package keynames

import (
	"context"
	"crypto/sha256"
	"maps"
	"net/http"
	"strings"
	"sync"
	"time"

	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/gate/exchange"
	"github.com/hastate/hastate/internal/gate/protocol"
)

const (
	// keyNameTTL is the age at which a name is looked up again, in the background.
	keyNameTTL = 10 * time.Second
	// unknownKeyTTL is how long a key without a name causes no other lookup.
	unknownKeyTTL = time.Second
	// keyNameHedge is how long a lookup waits for a member before it also asks the next one.
	keyNameHedge = 100 * time.Millisecond
	// slowLookupTimeout applies after a lookup has reached no member. The link may only be saturated.
	slowLookupTimeout = 15 * time.Second
	// untilLookupEnds is longer than any lookup.
	untilLookupEnds = 2 * slowLookupTimeout
	// retryPause is how often a request checks whether a member can be reached again.
	retryPause = 100 * time.Millisecond
	// The requests that have waited for a lookup go on turnTime apart, so that the key's limits admit
	// those that came first. None waits more than maxTurnWait for that.
	turnTime    = 50 * time.Microsecond
	maxTurnWait = 10 * time.Millisecond
	// maxKeyNames bounds the cache, whose keys come from clients.
	maxKeyNames = 4096
)

type keyHash = [sha256.Size]byte

// Cache has what the members have told an application gate about its clients' API keys.
type Cache struct {
	cfg *exchange.Config
	// members returns the nodes to ask about a request for a group, the best first.
	members func(group string) []string
	// background has the goroutines of the lookups.
	background sync.WaitGroup

	// mu guards byHash and its entries.
	mu     sync.Mutex
	byHash map[keyHash]*keyLookup
}

// New returns an empty cache. members returns the nodes to ask, the best first.
func New(cfg *exchange.Config, members func(group string) []string) *Cache {
	return &Cache{cfg: cfg, members: members, byHash: map[keyHash]*keyLookup{}}
}

// Close waits for the running lookups. Call it after the last request has ended.
func (c *Cache) Close() { c.background.Wait() }

type keyLookup struct {
	// name is empty if the key is invalid, or no member has responded yet.
	name    string
	expires time.Time
	// outcome is that of the latest lookup.
	outcome lookupOutcome
	// running is closed when the current lookup ends. It is nil without one.
	running chan struct{}
	// waiting counts the requests that have begun to wait for it.
	waiting int
}

// lookupOutcome says how the members have responded to a lookup.
type lookupOutcome int

const (
	// lookupAnswered means that a member has checked the key.
	lookupAnswered lookupOutcome = iota
	// lookupDeclined means that those which responded could not check it: they have no keys, or outdated ones.
	lookupDeclined
	// lookupUnreachable means that none could be reached, or accepted this gate.
	lookupUnreachable
)

// AwaitName is Name for a request whose limits depend on the name. While no member can be
// reached, it waits for up to the hold time, as the request would have to anyway. answered is set
// if a member has checked the keys.
func (c *Cache) AwaitName(
	ctx context.Context,
	request *exchange.Exchange,
	keys []string,
) (name string, answered bool, _ *protocol.Failure) {
	holdTime := c.cfg.Limits.HoldTime
	for {
		name, outcome := c.lookUpKey(ctx, request.Group, keys, untilLookupEnds)
		if name != "" || outcome != lookupUnreachable {
			return name, outcome == lookupAnswered && ctx.Err() == nil, nil
		}
		if time.Since(request.Began) >= holdTime {
			timedOut := c.cfg.Cluster.Primary(request.Group).TimeoutReason(holdTime)
			return "", false, protocol.Unavailable("the model server cannot be reached; " + timedOut)
		}
		clientWaits := retry.Sleep(ctx, retryPause) == nil
		if !clientWaits {
			return "", false, nil // the request ends like any other whose client has left
		}
	}
}

// Name returns the name of the first valid one of a client's API keys, or "" if no member has
// given one. Only a key that has no name yet waits for a member, preferably one of that group. The
// lookup goes on after maxWait.
func (c *Cache) Name(ctx context.Context, group string, keys []string, maxWait time.Duration) string {
	name, _ := c.lookUpKey(ctx, group, keys, maxWait)
	return name
}

func (c *Cache) lookUpKey(
	ctx context.Context,
	group string,
	keys []string,
	maxWait time.Duration,
) (name string, _ lookupOutcome) {
	c.mu.Lock()
	defer c.mu.Unlock()
	lookup := c.entry(sha256.Sum256([]byte(strings.Join(keys, "\n"))))
	if lookup.running == nil && !time.Now().Before(lookup.expires) {
		lookup.running = make(chan struct{})
		timeout := protocol.PollTimeout
		if lookup.outcome == lookupUnreachable {
			timeout = slowLookupTimeout
		}
		c.background.Go(func() {
			// Other requests share the result, so the lookup outlives this one.
			name, outcome := c.askKeyName(context.WithoutCancel(ctx), group, keys, timeout)
			c.finish(lookup, name, outcome)
		})
	}

	if running := lookup.running; running != nil && lookup.name == "" {
		turn := min(time.Duration(lookup.waiting)*turnTime, maxTurnWait)
		lookup.waiting++
		c.mu.Unlock()
		select {
		case <-running:
			_ = retry.Sleep(ctx, turn) // the name is known either way
		case <-time.After(maxWait):
		case <-ctx.Done():
		}
		c.mu.Lock()
	}
	return lookup.name, lookup.outcome
}

// entry finds or adds an entry. A full cache drops the keys without a name first. The caller holds
// mu.
func (c *Cache) entry(hash keyHash) *keyLookup {
	if lookup := c.byHash[hash]; lookup != nil {
		return lookup
	}
	if len(c.byHash) >= maxKeyNames {
		maps.DeleteFunc(c.byHash, func(_ keyHash, lookup *keyLookup) bool { return lookup.name == "" })
	}
	if len(c.byHash) >= maxKeyNames {
		clear(c.byHash)
	}
	lookup := new(keyLookup)
	c.byHash[hash] = lookup
	return lookup
}

// finish ends a lookup. Without a response, the previous name stays.
func (c *Cache) finish(lookup *keyLookup, name string, outcome lookupOutcome) {
	c.mu.Lock()
	defer c.mu.Unlock()
	lookup.outcome = outcome
	if outcome == lookupAnswered {
		lookup.name = name
	}
	ttl := keyNameTTL
	if lookup.name == "" {
		ttl = unknownKeyTTL
	}
	lookup.expires = time.Now().Add(ttl)
	close(lookup.running)
	lookup.running = nil
	lookup.waiting = 0
}

// askKeyName returns the first response of any member. It asks one more whenever one fails or is
// slow.
func (c *Cache) askKeyName(
	ctx context.Context,
	group string,
	keys []string,
	timeout time.Duration,
) (name string, _ lookupOutcome) {
	type result struct {
		name string
		// status is 0 without a response.
		status int
	}
	nodes := c.members(group)
	results := make(chan result, len(nodes))
	ask := func(node string) {
		endpoint := c.cfg.Peers.Endpoint(node, group, protocol.HeaderKeyName, "")
		endpoint.Header[protocol.HeaderKeyName] = keys
		status, body, err := endpoint.Do(ctx, timeout, http.MethodPost, "/", nil)
		if err != nil {
			status = 0
		}
		results <- result{string(body), status}
	}

	outcome := lookupUnreachable
	deadline := time.After(timeout)
	for next, failures := 0, 0; failures < len(nodes); next++ {
		if next < len(nodes) {
			node := nodes[next]
			c.background.Go(func() { ask(node) })
		}
		select {
		case got := <-results:
			if got.status == http.StatusOK {
				return got.name, lookupAnswered
			}
			if got.status != 0 {
				outcome = lookupDeclined
			}
			failures++
		case <-time.After(keyNameHedge):
		case <-deadline:
			return "", outcome
		}
	}
	return "", outcome
}
