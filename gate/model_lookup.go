// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"context"
	"fmt"
	"net/http"
	"net/http/httputil"
	"net/url"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/tidwall/gjson"
	"golang.org/x/sync/singleflight"

	"github.com/hastate/hastate/gate/internal/balance"
	"github.com/hastate/hastate/gate/internal/exchange"
	"github.com/hastate/hastate/gate/internal/reqinfo"
)

const (
	// lookupTTL is how long the gate trusts a lookup. A name that it has not seen is always looked
	// up.
	lookupTTL = time.Second
	// refreshTimeout is how long a request waits to refresh a lookup, before it uses the old
	// result.
	refreshTimeout = 500 * time.Millisecond
	// maxLookups and maxModelBytes bound the cache, whose keys the clients choose.
	maxLookups, maxModelBytes = 4096, 512
)

// modelLookups caches whether a group's servers list a model name.
type modelLookups struct {
	fetches singleflight.Group
	mu      sync.Mutex
	results map[lookupKey]lookupResult
}

type lookupKey struct{ group, model string }

type lookupResult struct {
	listed bool
	at     time.Time
}

func (l *modelLookups) get(key lookupKey) (result lookupResult, known bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	result, known = l.results[key]
	return result, known
}

func (l *modelLookups) set(key lookupKey, listed bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.results == nil || len(l.results) >= maxLookups {
		l.results = map[lookupKey]lookupResult{}
	}
	l.results[lookupKey{key.group, strings.Clone(key.model)}] = lookupResult{listed, time.Now()}
}

// serverLists reports whether a server of a route's group lists a model. sure is false if no server
// has said.
func (s *checker) serverLists(r Route, model string) (listed, sure bool) {
	key := lookupKey{r.Group, model}
	if len(model) > maxModelBytes {
		return false, true
	}
	pooled, _ := s.client.Pool(r.Group)
	// They have not reported theirs.
	pooled = slices.DeleteFunc(pooled, func(server balance.Server) bool { return server.Models == "" })
	if slices.ContainsFunc(pooled, func(server balance.Server) bool { return server.Lists(model) }) {
		return true, true // the primary may lack an adapter that was loaded elsewhere
	}
	last, known := s.lookups.get(key)
	if time.Since(last.at) < lookupTTL || s.shared.Cluster.Primary(r.Group).Node == "" {
		return last.listed, known || len(pooled) > 0
	}
	timeout := listTimeout
	if known {
		timeout = refreshTimeout
	}
	switch list := s.sharedList(r, timeout); {
	case list.status == http.StatusOK:
		last.listed = listsModel(list.body, model)
	case list.refused():
		return last.listed, true // the server will refuse the request too, and other clients learn nothing from that
	case (list.status == 0 || list.status == http.StatusServiceUnavailable) && !known && len(pooled) == 0:
		return false, false
	}
	s.lookups.set(key, last.listed)
	return last.listed, true
}

// sharedList fetches a group's /v1/models with the client's credentials. Concurrent requests share
// the fetch.
func (s *checker) sharedList(r Route, timeout time.Duration) groupList {
	header := http.Header{}
	for _, name := range keyHeaders {
		if value := s.r.Header.Get(name); value != "" {
			header.Set(name, value)
		}
	}
	shared, _, _ := s.lookups.fetches.Do(fmt.Sprint(r.Group, header), func() (any, error) {
		const path = "/v1/models"
		x := &request{pathChanged: true, Exchange: &exchange.Exchange{
			Config:      s.shared,
			Role:        exchange.Client,
			Began:       time.Now(),
			Idempotent:  true,
			RewriteHost: s.x.RewriteHost,
			KeyName:     s.x.KeyName,
			Info:        reqinfo.New(http.MethodGet, path, false),
		}}
		x.route = r
		ctx, cancel := context.WithTimeout(
			context.WithValue(context.WithoutCancel(s.r.Context()), requestKey{}, x),
			timeout,
		)
		defer cancel()
		out := (&http.Request{Method: http.MethodGet, URL: &url.URL{}, Host: s.r.Host, Header: header}).WithContext(ctx)
		s.rewrite(&httputil.ProxyRequest{In: s.r.WithContext(ctx), Out: out})
		out.URL.RawQuery = ""
		out.Trailer = nil
		return s.fetchList(x, r, out), nil
	})
	list, _ := shared.(groupList)
	return list
}

// listsModel reports whether a response to GET /v1/models has a name. llama.cpp lists further names
// as aliases, and SGLang selects an adapter as BASE:ADAPTER.
func listsModel(list []byte, model string) bool {
	names := map[string]bool{}
	for _, name := range gjson.GetBytes(list, "[data.#.id,data.#.aliases]|@flatten:{\"deep\":true}").Array() {
		names[strings.TrimSuffix(name.Str, ":latest")] = true
	}
	base, adapter, _ := strings.Cut(model, ":")
	return names[strings.TrimSuffix(model, ":latest")] || adapter != "" && names[base] && names[adapter]
}
