// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"bytes"
	"io"
	"net/http"
	"net/http/httputil"
	"slices"

	"github.com/hastate/hastate/internal/gate/buffer"
	"github.com/hastate/hastate/internal/gate/exchange"
	"github.com/hastate/hastate/internal/gate/inference"
	"github.com/hastate/hastate/internal/gate/protocol"
)

// jobSearch finds the group that has a job, for a request such as GET /v1/videos/ID, which names no
// model. The job is at a primary, which any gate can find. So the request starts over at one group
// after another, with all checks, until one knows the ID. No gate needs to remember the job.
type jobSearch struct {
	// config identifies the gate whose routes these are. One with newer settings starts again.
	config *exchange.Config
	// routes lead to the groups that have not refused the request. The first one has it now.
	routes []Route
	// keyName is that of the client's API key, or empty.
	keyName string
	// notFound is the first 404, which the client gets if no group has the job. It may be nil.
	notFound *groupList
}

// errNextGroup ends a request's turn at a group. No client sees it.
var errNextGroup = &protocol.Failure{Status: http.StatusNotFound, Reason: "the group does not have the job"}

// asksAboutJob reports whether a request has no model and no body, and has an ID in its path. The
// handshake of a realtime API counts too: its client may name the model only in a message, and a
// server without that API refuses the handshake.
func (c *checker) asksAboutJob() bool {
	call := c.call
	method := c.r.Method
	path := call.Info.ServerPath
	if call.Length != 0 || call.Info.ModelName != "" || call.Info.Stateless {
		return false
	}
	if isUpgrade(c.r) {
		return inference.Session(method, path)
	}
	if method == http.MethodOptions || hintInPath(path) != "" {
		return false
	}
	return inference.Job(method, path) ||
		c.own.all.MatchesByWildcard(method, path) ||
		c.admission.allowed.MatchesByWildcard(method, path)
}

// searchForJob starts or continues the search, if several groups could have the job.
func (c *checker) searchForJob() *protocol.Failure {
	call := c.call
	if call.search == nil {
		if len(call.byModel) < 2 || len(c.cfg.Groups) == 0 || !c.asksAboutJob() {
			return nil
		}
		call.search = &jobSearch{config: c.shared, routes: c.searchOrder(), keyName: call.KeyName}
	}
	call.setRoute(call.search.routes[0], c.r)
	call.byModel = nil // checkKeyGroups must not choose another group
	return nil
}

// searchOrder returns the routes that a search takes. A read asks the groups without a primary
// last, so that it waits for one only if no other has the job. A request that changes the job keeps
// the order, because two groups may have the same ID.
func (c *checker) searchOrder() []Route {
	routes := c.call.choices()
	policy := c.call.keyPolicy
	forbidden := func(route Route) bool { return !policy.Allows(route.Group) }
	if allowed := slices.DeleteFunc(slices.Clone(routes), forbidden); len(allowed) > 0 {
		routes = allowed
	}
	if c.r.Method != http.MethodGet && c.r.Method != http.MethodHead {
		return routes
	}
	var serving, down []Route
	for _, route := range routes {
		if c.shared.Cluster.Primary(route.Group).Node != "" {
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
	call.search.routes = call.search.routes[1:]
	call.rerouted = true
	call.searchGoesOn = true
	if call.Owner != nil {
		call.Owner.End()
	}
}

// routeLikeSearch lets an application gate choose the group of a request that may go to any: one
// about a job, or one for askAnyGroup. It reports whether the request is such a one.
func (c *checker) routeLikeSearch() bool {
	call := c.call
	if call.Role != exchange.App || (!c.asksAboutJob() && !call.suitsAnyGroup(c.r)) {
		return false
	}
	for _, route := range call.choices() {
		if route.Group == call.app.group {
			call.setRoute(route, c.r)
			return true
		}
	}
	return false
}
