// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"context"
	"encoding/json"
	"net/http"
	"slices"
	"sync"

	"github.com/hastate/hastate/internal/gate/inference"
	"github.com/hastate/hastate/internal/gate/jsonscan"
)

// ollamaLoaded lists the models that an Ollama has in memory.
const ollamaLoaded = "/api/ps"

// suitsAnyGroup reports whether a request names no model, and only asks what servers offer: it is a
// CORS preflight, or asks for a list or a version.
func suitsAnyGroup(h *head, t *target) bool {
	if h.hasBody || t.info.ModelName != "" {
		return false
	}
	return h.preflight || inference.Description(h.method, t.info.ServerPath)
}

// askAnyGroup sends such a request to all groups that serve, and returns the response of the first
// in order that accepts it. If none does, it returns the first response. It returns nil if there is
// no choice or no response, and the request then takes its usual way.
func (g *Gate) askAnyGroup(call *request, out *http.Request) *http.Response {
	routes := call.head.choices(call.target.route, call.target.routes)
	if len(routes) < 2 {
		return nil
	}
	routes = slices.DeleteFunc(routes, func(route Route) bool {
		return !g.serves(route) || g.forbidsPath(&call.head, &target{route: route, info: call.Info}) != ""
	})

	// Ask them at the same time, so that several that hang cost only one timeout.
	var fetches sync.WaitGroup
	defer fetches.Wait()
	ctx, cancel := context.WithCancel(out.Context())
	defer cancel()
	results := make([]chan groupList, len(routes))
	for i, route := range routes {
		results[i] = make(chan groupList, 1)
		fetches.Go(func() { results[i] <- g.fetchList(call, route, out.WithContext(ctx)) })
	}

	merges := out.Method == http.MethodGet && call.Info.ServerPath == ollamaLoaded
	var accepted, refused []groupList
	for _, result := range results {
		list := <-result
		switch {
		case list.accepts(out) && !merges:
			return list.response(out)
		case list.accepts(out):
			accepted = append(accepted, list)
		case list.status != 0:
			refused = append(refused, list)
		}
	}

	switch {
	case len(accepted) > 0:
		return mergeLoaded(accepted).response(out)
	case len(refused) > 0:
		return refused[0].response(out)
	}
	return nil
}

// serves reports whether a request along a route would find a server without waiting.
func (g *Gate) serves(route Route) bool {
	if route.Fallback != nil || g.shared.Cluster.Primary(route.Group).Node != "" {
		return true
	}
	pool, _ := g.client.Pool(route.Group)
	return len(pool) > 0
}

// accepts reports whether the response is a success. That to a preflight must allow an origin.
func (l *groupList) accepts(out *http.Request) bool {
	success := l.status >= http.StatusOK && l.status < http.StatusMultipleChoices
	return success && (out.Method != http.MethodOptions || l.header.Get("Access-Control-Allow-Origin") != "")
}

// mergeLoaded joins the responses to ollamaLoaded, of which there is at least one.
func mergeLoaded(lists []groupList) *groupList {
	entries := []json.RawMessage{} // nil would be null in JSON
	for _, list := range lists {
		for _, entry := range ollamaList.entries(list.body) {
			if jsonscan.Valid(entry.Raw) {
				entries = append(entries, json.RawMessage(entry.Raw))
			}
		}
	}
	merged := lists[0]
	merged.body = jsonscan.Line(map[string]any{ollamaList.arrayField: entries})
	merged.header.Del("Content-Length")
	return &merged
}
