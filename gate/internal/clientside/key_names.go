// SPDX-License-Identifier: Apache-2.0

package clientside

import (
	"context"
	"crypto/sha256"
	"maps"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/hastate/hastate/gate/internal/protocol"
)

const (
	// keyNameTTL is the age at which a name is looked up again, in the background.
	keyNameTTL = 10 * time.Second
	// unknownKeyTTL is how long a key without a name causes no other lookup.
	unknownKeyTTL = time.Second
	// keyNameHedge is how long a lookup waits for a member before it also asks the next one.
	keyNameHedge = 100 * time.Millisecond
	// maxKeyNames bounds the cache, whose keys come from clients.
	maxKeyNames = 4096
)

type keyHash = [sha256.Size]byte

// keyNames caches what the members have told an application gate about its clients' API keys.
type keyNames struct {
	// mu guards byHash and its entries.
	mu     sync.Mutex
	byHash map[keyHash]*keyLookup
}

type keyLookup struct {
	// name is empty if the key is invalid, or no member has responded yet.
	name    string
	expires time.Time
	// running is closed when the current lookup ends. It is nil without one.
	running chan struct{}
}

// KeyName returns the name of the first valid one of a client's API keys, or "" if no member has
// given one. Only a key that has no name yet waits for a member, preferably one of that group.
func (g *Gate) KeyName(ctx context.Context, group string, keys []string) string {
	cache := &g.keyNames
	cache.mu.Lock()
	defer cache.mu.Unlock()
	lookup := cache.entry(sha256.Sum256([]byte(strings.Join(keys, "\n"))))
	if lookup.running == nil && !time.Now().Before(lookup.expires) {
		lookup.running = make(chan struct{})
		g.background.Go(func() {
			// Other requests share the result, so the lookup outlives this one.
			name, responded := g.askKeyName(context.WithoutCancel(ctx), group, keys)
			cache.finish(lookup, name, responded)
		})
	}

	if running := lookup.running; running != nil && lookup.name == "" {
		cache.mu.Unlock()
		select {
		case <-running:
		case <-ctx.Done():
		}
		cache.mu.Lock()
	}
	return lookup.name
}

// entry finds or adds an entry. A full cache drops the keys without a name first. The caller holds
// mu.
func (k *keyNames) entry(hash keyHash) *keyLookup {
	if lookup := k.byHash[hash]; lookup != nil {
		return lookup
	}
	if len(k.byHash) >= maxKeyNames {
		maps.DeleteFunc(k.byHash, func(_ keyHash, lookup *keyLookup) bool { return lookup.name == "" })
	}
	if len(k.byHash) >= maxKeyNames {
		clear(k.byHash)
	}
	lookup := new(keyLookup)
	k.byHash[hash] = lookup
	return lookup
}

// finish ends a lookup. Without a response, the previous name stays.
func (k *keyNames) finish(lookup *keyLookup, name string, responded bool) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if responded {
		lookup.name = name
	}
	ttl := keyNameTTL
	if lookup.name == "" {
		ttl = unknownKeyTTL
	}
	lookup.expires = time.Now().Add(ttl)
	close(lookup.running)
	lookup.running = nil
}

// askKeyName returns the first response of any member. It asks one more whenever one fails or is
// slow.
func (g *Gate) askKeyName(ctx context.Context, group string, keys []string) (name string, responded bool) {
	type result struct {
		name string
		ok   bool
	}
	nodes := g.membersServingFirst(group)
	results := make(chan result, len(nodes))
	ask := func(node string) {
		endpoint := g.cfg.Peers.Endpoint(node, group, protocol.HeaderKeyName, "")
		endpoint.Header[protocol.HeaderKeyName] = keys
		// A member without the endpoint responds to a POST with 401.
		status, body, err := endpoint.Do(ctx, protocol.PollTimeout, http.MethodPost, "/", nil)
		results <- result{string(body), err == nil && status == http.StatusOK}
	}

	timeout := time.After(protocol.PollTimeout)
	for next, failures := 0, 0; failures < len(nodes); next++ {
		if next < len(nodes) {
			node := nodes[next]
			g.background.Go(func() { ask(node) })
		}
		select {
		case got := <-results:
			if got.ok {
				return got.name, true
			}
			failures++
		case <-time.After(keyNameHedge):
		case <-timeout:
			return "", false
		}
	}
	return "", false
}

// membersServingFirst returns the members, starting with a group's pool, to which the gate has open
// connections.
func (g *Gate) membersServingFirst(group string) []string {
	var nodes []string
	servers, _ := g.Pool(group)
	for _, server := range servers {
		nodes = append(nodes, server.Node)
	}
	for _, member := range g.members() {
		if !slices.Contains(nodes, member) {
			nodes = append(nodes, member)
		}
	}
	return nodes
}
