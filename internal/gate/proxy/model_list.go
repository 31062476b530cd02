// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"bytes"
	"context"
	"encoding/json"
	"io"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/tidwall/gjson"

	"github.com/hastate/hastate/internal/gate/exchange"
	"github.com/hastate/hastate/internal/gate/jsonscan"
	"github.com/hastate/hastate/internal/gate/reqinfo"
)

// listTimeout is how long a list of models waits for a group.
const listTimeout = 2 * time.Second

// listFormat is the layout of an API's list of models.
type listFormat struct {
	// arrayField is the field that has the entries.
	arrayField string
	// nameField is the field of an entry that has the model's name.
	nameField string
}

var (
	openAIList = listFormat{arrayField: "data", nameField: "id"}
	ollamaList = listFormat{arrayField: "models", nameField: "name"}

	// listFormats has the format for each path that lists models.
	listFormats = map[string]listFormat{
		"/v1/models": openAIList,
		"/models":    openAIList,
		"/api/tags":  ollamaList,
	}
)

// entries returns the entries of a server's list.
func (f listFormat) entries(list []byte) []gjson.Result {
	return gjson.GetBytes(list, f.arrayField).Array()
}

// nameOf returns the model of an entry.
func (f listFormat) nameOf(entry gjson.Result) string { return entry.Get(f.nameField).Str }

// bareEntry describes a model of which only the name is known.
func (f listFormat) bareEntry(name string) json.RawMessage {
	if f == openAIList {
		return jsonscan.Line(map[string]any{"id": name, "object": "model", "created": 0, "owned_by": "hastate"})
	}
	return jsonscan.Line(map[string]any{
		"name":    name,
		"model":   name,
		"digest":  strings.Repeat("0", 64),
		"size":    0,
		"details": struct{}{},
	})
}

// aliasEntry describes an alias as the server's list describes the model behind it. served may be
// empty, and the list may lack it.
func (f listFormat) aliasEntry(alias, served string, list []byte) json.RawMessage {
	for _, entry := range f.entries(list) {
		if served != "" && jsonscan.Valid(entry.Raw) && fitsModel(served, f.nameOf(entry)) {
			renamed := reqinfo.WithString([]byte(entry.Raw), f.nameField, alias)
			return reqinfo.WithString(renamed, "model", alias)
		}
	}
	return f.bareEntry(alias)
}

// groupList is one group's response to a request for its models.
type groupList struct {
	// status is 0 if there was no response.
	status int
	header http.Header
	body   []byte
}

// refused reports whether the server has rejected the client's credentials.
func (l *groupList) refused() bool {
	return l.status == http.StatusUnauthorized || l.status == http.StatusForbidden
}

// response returns the list as the response to out.
func (l *groupList) response(out *http.Request) *http.Response {
	return &http.Response{
		StatusCode:    l.status,
		Header:        l.header,
		Request:       out,
		Body:          io.NopCloser(bytes.NewReader(l.body)),
		ContentLength: int64(len(l.body)),
	}
}

// corsHeaders pass from a server's list to the gate's.
var corsHeaders = []string{"Access-Control-Allow-Origin", "Access-Control-Allow-Credentials", "Vary"}

// describeAlias responds to GET /v1/models/NAME from the server's list, because most servers lack
// that endpoint.
func (g *Gate) describeAlias(call *request, out *http.Request) *http.Response {
	listRequest := out.Clone(out.Context())
	listRequest.URL = &url.URL{Path: "/v1/models"}
	list := g.fetchList(call, call.target.route, listRequest)
	if list.refused() {
		return list.response(out)
	}

	description := groupList{
		status: http.StatusOK,
		header: exchange.CopyHeaders(list.header, corsHeaders),
		body:   openAIList.aliasEntry(call.Alias, call.Info.ModelName, list.body),
	}
	description.header.Set("Content-Type", "application/json")
	return description.response(out)
}

// listModels responds with the models of all routes that a client can select by name.
func (g *Gate) listModels(call *request, out *http.Request, format listFormat) *http.Response {
	lists := g.fetchLists(call, out)
	if refusal := refusalAmong(lists); refusal != nil {
		return refusal.response(out)
	}

	reserved := func(group, model string) bool { return g.reservedElsewhere(&call.head, group, model) }
	entries := format.routedEntries(call.target.routes, lists)
	entries = append(entries, format.unroutedEntries(call.target.routes, lists, reserved)...)

	merged := &groupList{
		status: http.StatusOK,
		header: http.Header{"Content-Type": {"application/json"}},
		body:   jsonscan.Line(map[string]any{"object": "list", format.arrayField: entries}),
	}
	for _, list := range lists {
		maps.Copy(merged.header, exchange.CopyHeaders(list.header, corsHeaders))
	}
	return merged.response(out)
}

// refusalAmong returns one group's refusal of the client, unless some group has accepted it.
func refusalAmong(lists map[string]*groupList) *groupList {
	var refusal *groupList
	for _, list := range lists {
		if list.status == http.StatusOK {
			return nil
		}
		if list.refused() {
			refusal = list
		}
	}
	return refusal
}

// routedEntries returns, for each route, the models in its group's list that select that route.
// lists has the list of each group.
func (f listFormat) routedEntries(routes []Route, lists map[string]*groupList) []json.RawMessage {
	entries := []json.RawMessage{} // nil would be null in JSON
	for i, route := range routes {
		list := lists[route.Group]
		found := false
		for _, entry := range f.entries(list.body) {
			if jsonscan.Valid(entry.Raw) && routeFor(routes, f.nameOf(entry)) == i {
				entries = append(entries, json.RawMessage(entry.Raw))
				found = true
			}
		}
		if found || list.refused() {
			continue
		}

		// A route's exact name is listed in any case, unless an earlier route takes it. Its group
		// may be failing over, or its server may accept any name.
		exactName := route.Model != "" && !strings.HasSuffix(route.Model, "*")
		if exactName && routeFor(routes, route.Model) == i {
			entries = append(entries, f.aliasEntry(route.Model, route.ServedModel, list.body))
		}
	}
	return entries
}

// unroutedEntries returns the listed models that match no route, such as adapters. It leaves out
// those that are listed under an alias, and those that are reserved for other hosts or paths.
func (f listFormat) unroutedEntries(
	routes []Route,
	lists map[string]*groupList,
	reservedElsewhere func(group, model string) bool,
) []json.RawMessage {
	var entries []json.RawMessage
	seen := map[string]bool{}
	for _, route := range routes {
		for _, entry := range f.entries(lists[route.Group].body) {
			name := f.nameOf(entry)
			if seen[name] || !jsonscan.Valid(entry.Raw) {
				continue
			}
			routed := routeFor(routes, name) >= 0
			aliased := slices.ContainsFunc(routes, func(other Route) bool { return other.serves(name) })
			if routed || aliased || reservedElsewhere(route.Group, name) {
				continue
			}
			entries = append(entries, json.RawMessage(entry.Raw))
			seen[name] = true
		}
	}
	return entries
}

// fetchLists asks all groups of the request's routes for their models at the same time, each along
// its first route. It waits for a group that is down only if all are.
func (g *Gate) fetchLists(call *request, out *http.Request) map[string]*groupList {
	allDown := !slices.ContainsFunc(call.target.routes, g.serves)
	lists := map[string]*groupList{}
	var fetches sync.WaitGroup
	for _, route := range call.target.routes {
		if lists[route.Group] != nil {
			continue
		}
		list := &groupList{}
		lists[route.Group] = list
		if allDown || g.serves(route) {
			fetches.Go(func() { *list = g.fetchList(call, route, out) })
		}
	}
	fetches.Wait()
	return lists
}

// fetchList sends a client's request for the list of models along one route. The result is zero if
// that fails.
func (g *Gate) fetchList(call *request, route Route, out *http.Request) groupList {
	ctx, cancel := context.WithTimeout(out.Context(), listTimeout)
	defer cancel()

	// The fetch is an exchange of its own, because several may run for one request.
	fetch := call.Copy()
	fetch.Policy = route.policy()
	fetch.Cancel = func(error) { cancel() }

	req := out.Clone(ctx)
	req.Body = nil
	req.ContentLength = 0
	req.TransferEncoding = nil
	req.Header.Del("Accept-Encoding") // the gate reads the response

	res, err := g.client.Forward(fetch, req)
	defer fetch.Owner.End()
	if err != nil {
		return groupList{}
	}
	defer func() { _ = res.Body.Close() }()

	body, err := io.ReadAll(io.LimitReader(res.Body, DefaultLimits.KeptBody))
	if err != nil {
		return groupList{}
	}
	if call.key.policy.Restricts() {
		body = g.hideModels(call, route.Group, body)
		res.Header.Del("Content-Length")
	}
	return groupList{status: res.StatusCode, header: res.Header, body: body}
}
