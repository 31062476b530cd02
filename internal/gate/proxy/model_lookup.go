// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"context"
	"fmt"
	"net/http"
	"net/http/httputil"
	"net/url"
	"strings"
	"sync"
	"time"

	"github.com/tidwall/gjson"
	"golang.org/x/sync/singleflight"

	"github.com/hastate/hastate/internal/gate/exchange"
	"github.com/hastate/hastate/internal/gate/reqinfo"
)

const (
	// lookupTTL is how long the gate trusts a lookup. A name that it has not seen is always looked
	// up.
	lookupTTL = time.Second
	// refreshTimeout is how long a request waits to refresh a lookup, before it uses the old
	// result.
	refreshTimeout = 500 * time.Millisecond
	// maxLookups bounds the cache, whose keys the clients choose.
	maxLookups = 4096
	// maxModelBytes is the length of the longest name that is looked up and cached.
	maxModelBytes = 512
)

// modelLookups caches whether a group's servers list a model name.
type modelLookups struct {
	// fetches merges concurrent requests for a list.
	fetches singleflight.Group
	// mu guards results.
	mu      sync.Mutex
	results map[lookupKey]lookupResult
}

type lookupKey struct {
	group string
	model string
}

type lookupResult struct {
	listed bool
	// only is the model of a list that has just one. It is empty for any other.
	only string
	// at is the time of the lookup.
	at time.Time
}

// get returns the last result for a key, however old it is.
func (l *modelLookups) get(key lookupKey) (result lookupResult, cached bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	result, cached = l.results[key]
	return result, cached
}

// set records a result. It empties a cache that is full.
func (l *modelLookups) set(key lookupKey, result lookupResult) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.results == nil || len(l.results) >= maxLookups {
		l.results = map[lookupKey]lookupResult{}
	}
	key.model = strings.Clone(key.model) // the cache must not keep a request's memory alive
	result.at = time.Now()
	l.results[key] = result
}

// serverLists reports whether a server of a route's group lists a model. sure is false if no server
// has told the gate its models yet, so that listed is only a guess.
func (g *Gate) serverLists(call *request, route Route, model string) (listed, sure bool) {
	// A member hides from a key what it may not use, and that must not enter the cache.
	if len(model) > maxModelBytes || !g.keyMayRun(call.key.policy, route.Group, model) {
		return false, true
	}

	// The reports of a pool come first: the primary may lack an adapter that was loaded elsewhere.
	listedInPool, poolReported := g.poolLists(route.Group, model)
	if listedInPool {
		return true, true
	}

	// Use the cache if it is fresh, or if there is no primary to ask.
	key := lookupKey{group: route.Group, model: model}
	last, cached := g.lookups.get(key)
	hasEarlierResult := cached || poolReported
	fresh := time.Since(last.at) < lookupTTL
	if fresh || g.shared.Cluster.Primary(route.Group).Node == "" {
		return last.listed, hasEarlierResult
	}

	// Ask the group. If that brings no list, the last result stays.
	timeout := listTimeout
	if cached {
		timeout = refreshTimeout
	}
	list := g.sharedList(call, route, timeout)
	noResponse := list.status == 0 || list.status == http.StatusServiceUnavailable
	switch {
	case list.status == http.StatusOK:
		last = lookupResult{listed: listsModel(list.body, model), only: onlyModel(list.body)}
	case list.refused():
		// The server rejects this client's credentials, and will refuse its request too, so there
		// is no point in waiting. That says nothing for other clients, so it is not cached.
		return last.listed, true
	case noResponse && !hasEarlierResult:
		return false, false
	}
	g.lookups.set(key, last)
	return last.listed, true
}

// poolLists reports whether a server of a group's pool lists a model, and whether any has reported
// its models.
func (g *Gate) poolLists(group, model string) (listed, reported bool) {
	pool, _ := g.client.Pool(group)
	for _, server := range pool {
		if server.Models == "" {
			continue // it has not reported its models
		}
		reported = true
		if server.Lists(model) {
			return true, true
		}
	}
	return false, reported
}

// sharedList fetches a group's /v1/models with the client's credentials. Concurrent requests with
// the same credentials share the fetch.
func (g *Gate) sharedList(call *request, route Route, timeout time.Duration) groupList {
	credentials := http.Header{}
	for _, name := range keyHeaders {
		if value := call.content.r.Header.Get(name); value != "" {
			credentials.Set(name, value)
		}
	}

	key := fmt.Sprint(route.Group, credentials)
	result, _, _ := g.lookups.fetches.Do(key, func() (any, error) {
		return g.fetchModels(call, route, credentials, timeout), nil
	})
	list, _ := result.(groupList)
	return list
}

// fetchModels sends GET /v1/models as if it came from the client. It goes on if the client leaves,
// because other requests may wait for the result.
func (g *Gate) fetchModels(call *request, route Route, credentials http.Header, timeout time.Duration) groupList {
	const hasBody = false
	r := call.content.r
	lookup := &request{Exchange: &exchange.Exchange{Config: g.shared}}
	lookup.Role = exchange.Client
	lookup.Began = time.Now()
	lookup.RewriteHost = call.RewriteHost
	lookup.KeyName = call.KeyName
	lookup.head = head{host: call.head.host, base: call.head.base}
	lookup.aimAt(target{route: route, info: reqinfo.New(http.MethodGet, "/v1/models", hasBody)})
	lookup.Info.Idempotent = true
	lookup.rewriting.pathChanged = true

	ctx := context.WithoutCancel(r.Context())
	ctx = context.WithValue(ctx, requestKey{}, lookup)
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()

	// Give it the path and the headers of a forwarded request, without the client's query and
	// trailers.
	out := &http.Request{Method: http.MethodGet, URL: &url.URL{}, Host: r.Host, Header: credentials}
	out = out.WithContext(ctx)
	g.rewrite(&httputil.ProxyRequest{In: r.WithContext(ctx), Out: out})
	out.URL.RawQuery = ""
	out.Trailer = nil
	return g.fetchList(lookup, route, out)
}

// listsModel reports whether a response to GET /v1/models has a name.
func listsModel(list []byte, model string) bool {
	// llama.cpp lists further names as aliases.
	const idsAndAliases = `[data.#.id,data.#.aliases]|@flatten:{"deep":true}`
	names := map[string]bool{}
	for _, name := range gjson.GetBytes(list, idsAndAliases).Array() {
		names[withoutDefaultTag(name.Str)] = true
	}
	if names[withoutDefaultTag(model)] {
		return true
	}

	// SGLang selects an adapter as BASE:ADAPTER.
	base, adapter, _ := strings.Cut(model, ":")
	return adapter != "" && names[base] && names[adapter]
}

// onlyModel returns the model in a response to GET /v1/models that has just one, or else "".
func onlyModel(list []byte) string {
	entries := openAIList.entries(list)
	if len(entries) != 1 || len(openAIList.nameOf(entries[0])) > maxModelBytes {
		return ""
	}
	return strings.Clone(openAIList.nameOf(entries[0]))
}
