// SPDX-License-Identifier: Apache-2.0

package gate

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

	"github.com/hastate/hastate/gate/internal/clientside"
	"github.com/hastate/hastate/gate/internal/jsonscan"
	"github.com/hastate/hastate/gate/internal/reqinfo"
)

// listTimeout is how long a list of models waits for a group.
const listTimeout = 2 * time.Second

// listFormat names the array in an API's list of models, and the field with an entry's name.
type listFormat struct{ array, name string }

var (
	openAIList  = listFormat{"data", "id"}
	listFormats = map[string]listFormat{
		"/v1/models": openAIList,
		"/models":    openAIList,
		"/api/tags":  {"models", "name"},
	}
)

// entry describes a model of which only the name is known.
func (f listFormat) entry(name string) json.RawMessage {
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

// aliasEntry describes an alias as the server's list describes the model behind it.
func (f listFormat) aliasEntry(alias, served string, list []byte) json.RawMessage {
	for _, entry := range gjson.GetBytes(list, f.array).Array() {
		if served != "" && jsonscan.Valid(entry.Raw) && fitsModel(served, entry.Get(f.name).Str) {
			return reqinfo.WithString(reqinfo.WithString([]byte(entry.Raw), f.name, alias), "model", alias)
		}
	}
	return f.entry(alias)
}

// groupList is one group's response. status is 0 if there was none.
type groupList struct {
	status int
	header http.Header
	body   []byte
}

func (l *groupList) refused() bool {
	return l.status == http.StatusUnauthorized || l.status == http.StatusForbidden
}

func (l *groupList) response(out *http.Request) *http.Response {
	return &http.Response{
		StatusCode: l.status, Header: l.header, Request: out,
		Body: io.NopCloser(bytes.NewReader(l.body)), ContentLength: int64(len(l.body)),
	}
}

// corsHeaders pass from a server's list to the gate's.
var corsHeaders = []string{"Access-Control-Allow-Origin", "Access-Control-Allow-Credentials", "Vary"}

// describeAlias responds to GET /v1/models/NAME from the server's list, because most servers lack
// that endpoint.
func (g *Gate) describeAlias(x *request, out *http.Request) *http.Response {
	req := out.Clone(out.Context())
	req.URL = &url.URL{Path: "/v1/models"}
	list := g.fetchList(x, x.route, req)
	if !list.refused() {
		list = groupList{
			http.StatusOK,
			clientside.CopyHeaders(list.header, corsHeaders),
			openAIList.aliasEntry(x.Alias, x.route.ServedModel, list.body),
		}
		list.header.Set("Content-Type", "application/json")
	}
	return list.response(out)
}

// listModels responds with the models of all routes that a client can select by name.
func (g *Gate) listModels(x *request, out *http.Request, format listFormat) *http.Response {
	lists := map[string]*groupList{}
	var fetches sync.WaitGroup
	for _, r := range x.byModel {
		if lists[r.Group] == nil {
			list := &groupList{}
			lists[r.Group] = list
			fetches.Go(func() { *list = g.fetchList(x, r, out) })
		}
	}
	fetches.Wait()
	entries := format.merge(x.byModel, lists, func(group, model string) bool { return g.reserved(x, group, model) })
	merged := &groupList{
		http.StatusOK,
		http.Header{"Content-Type": {"application/json"}},
		jsonscan.Line(map[string]any{"object": "list", format.array: entries}),
	}
	all := slices.Collect(maps.Values(lists))
	for _, list := range all {
		maps.Copy(merged.header, clientside.CopyHeaders(list.header, corsHeaders))
	}
	accepted := slices.ContainsFunc(all, func(l *groupList) bool { return l.status == http.StatusOK })
	if i := slices.IndexFunc(all, (*groupList).refused); i >= 0 && !accepted {
		merged = all[i]
	}
	return merged.response(out)
}

// merge keeps the models that are routed to the group that lists them. A route's exact name is
// always there: its group may be failing over, or its server may accept any name.
func (f listFormat) merge(
	routes []Route,
	lists map[string]*groupList,
	reserved func(group, model string) bool,
) []json.RawMessage {
	entries := []json.RawMessage{}
	for i, r := range routes {
		list := lists[r.Group]
		before := len(entries)
		for _, entry := range gjson.GetBytes(list.body, f.array).Array() {
			if jsonscan.Valid(entry.Raw) && routeFor(routes, entry.Get(f.name).Str) == i {
				entries = append(entries, json.RawMessage(entry.Raw))
			}
		}
		if len(entries) == before &&
			r.Model != "" &&
			!strings.HasSuffix(r.Model, "*") &&
			routeFor(routes, r.Model) == i &&
			!list.refused() {
			entries = append(entries, f.aliasEntry(r.Model, r.ServedModel, list.body))
		}
	}
	return append(entries, f.unrouted(routes, lists, reserved)...)
}

// unrouted returns the models that only their servers name, except those that are listed under an
// alias.
func (f listFormat) unrouted(
	routes []Route,
	lists map[string]*groupList,
	reserved func(group, model string) bool,
) (entries []json.RawMessage) {
	seen := map[string]bool{}
	for _, r := range routes {
		for _, entry := range gjson.GetBytes(lists[r.Group].body, f.array).Array() {
			name := entry.Get(f.name).Str
			aliased := slices.ContainsFunc(routes, func(r Route) bool { return r.serves(name) })
			if !seen[name] &&
				!aliased &&
				jsonscan.Valid(entry.Raw) &&
				routeFor(routes, name) < 0 &&
				!reserved(r.Group, name) {
				entries = append(entries, json.RawMessage(entry.Raw))
				seen[name] = true
			}
		}
	}
	return entries
}

// fetchList sends a client's request for the list of models along one route.
func (g *Gate) fetchList(client *request, r Route, out *http.Request) groupList {
	x := client.Copy()
	ctx, cancel := context.WithTimeout(out.Context(), listTimeout)
	defer cancel()
	x.Policy, x.Cancel = r.policy(), func(error) { cancel() }
	req := out.Clone(ctx)
	req.Body = nil
	req.ContentLength = 0
	req.TransferEncoding = nil
	req.Header.Del("Accept-Encoding")
	res, err := g.client.Forward(x, req)
	defer x.Owner.End()
	if err != nil {
		return groupList{}
	}
	defer func() { _ = res.Body.Close() }()
	body, err := io.ReadAll(io.LimitReader(res.Body, DefaultLimits.KeptBody))
	if err != nil {
		return groupList{}
	}
	return groupList{res.StatusCode, res.Header, body}
}
