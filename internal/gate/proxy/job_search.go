// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"bytes"
	"io"
	"net/http"
	"net/http/httputil"
	"slices"
	"strings"

	"github.com/hastate/hastate/internal/gate/buffer"
	"github.com/hastate/hastate/internal/gate/exchange"
	"github.com/hastate/hastate/internal/gate/inference"
	"github.com/hastate/hastate/internal/gate/protocol"
	"github.com/hastate/hastate/internal/gate/responses"
)

// jobSearch finds the group that has a job, for a request such as GET /v1/videos/ID, which names no
// model. The job is at a primary, which any gate can find. So the request starts over at one group
// after another, through all steps, until one knows the ID. No gate needs to remember the job.
type jobSearch struct {
	// config identifies the gate whose routes these are. One with newer settings starts again.
	config *exchange.Config
	// routes lead to the groups that have not refused the request. The first one has it now.
	routes []Route
	// key is the client's, which the first turn has removed from the request.
	key clientKey
	// notFound is the first 404, which the client gets if no group has the job. It may be nil.
	notFound *groupList
}

// errNextGroup ends a request's turn at a group. No client sees it.
var errNextGroup = &protocol.Failure{Status: http.StatusNotFound, Reason: "the group does not have the job"}

// asksAboutJob reports whether a request has no model and no body, and has an ID in its path. The
// handshake of a realtime API counts too: its client may name the model only in a message, and a
// server without that API refuses the handshake.
func (r resolver) asksAboutJob(t *target) bool {
	h := r.head
	path := t.info.ServerPath
	if h.hasBody || t.info.ModelName != "" || t.info.Stateless {
		return false
	}
	if h.webSocket {
		return inference.Session(h.method, path)
	}
	if h.method == http.MethodOptions || hintInPath(path) != "" {
		return false
	}
	return inference.Job(h.method, path) ||
		(h.claim.listed && r.own.all.MatchesByWildcard(h.method, path)) ||
		r.admission.allowed.MatchesByWildcard(h.method, path)
}

// bySearch starts or continues the search, if several groups could have the job. All groups share the
// gate's response store, so one of its IDs needs none.
func (r resolver) bySearch(t target, search *jobSearch) target {
	if search == nil {
		if len(r.head.routes) < 2 || len(r.cfg.Groups) == 0 || !r.asksAboutJob(&t) {
			return t
		}
		if id, _ := storePath(&t.info); strings.HasPrefix(id, responses.IDPrefix) && r.isForStore(r.head, &t) {
			return t
		}
		search = &jobSearch{config: r.shared, routes: r.searchOrder(t.route), key: *r.key}
	}
	t = r.targetOn(search.routes[0], r.head)
	t.search = search
	return t
}

// searchOrder returns the routes that a search takes. A read asks the groups without a primary
// last, so that it waits for one only if no other has the job. A request that changes the job keeps
// the order, because two groups may have the same ID.
func (r resolver) searchOrder(first Route) []Route {
	routes := r.head.choices(first, r.key.usable(r.head.routes))
	if !r.head.reads() {
		return routes
	}
	var serving, down []Route
	for _, route := range routes {
		if r.shared.Cluster.Primary(route.Group).Node != "" {
			serving = append(serving, route)
		} else {
			down = append(down, route)
		}
	}
	return slices.Concat(serving, down)
}

// lacksJob reports whether a status says that a group has not run the request: it does not know the
// ID or the path, or is closed to the client.
func lacksJob(status int) bool {
	return status == http.StatusNotFound || status == http.StatusMethodNotAllowed || status == http.StatusForbidden
}

// goesOn reports whether the next group gets the request after a status. s may be nil.
func (s *jobSearch) goesOn(status int) bool { return s != nil && len(s.routes) > 1 && lacksJob(status) }

// screening returns the proxy with screen before its other treatment of a response.
func (s *jobSearch) screening(proxy httputil.ReverseProxy) *httputil.ReverseProxy {
	modify := proxy.ModifyResponse
	proxy.ModifyResponse = func(res *http.Response) error {
		if err := s.screen(res); err != nil {
			return err
		}
		return modify(res)
	}
	return &proxy
}

// screen returns errNextGroup if the search goes on after a response. If the last group lacks the
// job too, it replaces the response with the first 404.
func (s *jobSearch) screen(res *http.Response) error {
	if !lacksJob(res.StatusCode) {
		return nil
	}

	if s.goesOn(res.StatusCode) {
		if s.notFound == nil && res.StatusCode == http.StatusNotFound {
			body, err := io.ReadAll(io.LimitReader(res.Body, buffer.SmallBody))
			if err == nil && len(body) < buffer.SmallBody {
				s.notFound = &groupList{status: res.StatusCode, header: res.Header, body: body}
			}
		}
		return errNextGroup
	}

	if first := s.notFound; first != nil {
		_ = res.Body.Close()
		res.StatusCode = first.status
		res.Header = first.header
		res.Body = io.NopCloser(bytes.NewReader(first.body))
		res.ContentLength = int64(len(first.body))
	}
	return nil
}

// leaveGroup makes the request start over at the next group of its search.
func (call *request) leaveGroup() {
	call.target.search.routes = call.target.search.routes[1:]
	call.restart = atNextGroup
	if call.Owner != nil {
		call.Owner.End()
	}
}
