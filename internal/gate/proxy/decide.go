// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"context"
	"errors"
	"net/http"
	"strings"

	"golang.org/x/net/http/httpguts"

	"github.com/hastate/hastate/internal/gate/downstream"
	"github.com/hastate/hastate/internal/gate/exchange"
	"github.com/hastate/hastate/internal/gate/protocol"
)

// decide takes a request through the steps that precede its first attempt, and returns the first
// refusal. Each step reads the results of the earlier ones, and changes none of them. search is nil
// unless the request has been at another group.
func (g *Gate) decide(call *request, r *http.Request, search *jobSearch) *protocol.Failure {
	h := &call.head
	if call.Trusted() { // a member has taken these steps already
		call.KeyName = r.Header.Get(protocol.HeaderClient)
		return call.content.prepare(&names{})
	}

	// Identify the client. An upload must be within its limits before any of it is stored.
	var failure *protocol.Failure
	if search != nil {
		call.key = search.key
	} else {
		call.key, failure = g.identify(call, r)
	}
	if failure != nil {
		return failure
	}
	if !g.shared.IsApp {
		call.KeyName = call.key.name
	}
	if failure := g.admitUpload(call, r); failure != nil {
		return failure
	}

	// Parse. The head was parsed when the request arrived.
	found, failure := call.content.parseNames(h, g.limitsNames(&call.key))
	if failure != nil {
		return failure
	}
	support, failure := call.content.parseSupport(h)
	if failure != nil {
		return failure
	}

	// Resolve.
	lists := func(route Route, model string) bool {
		listed, _ := g.serverLists(call, route, model)
		return listed
	}
	steps := resolver{Gate: g, head: h, names: found, key: &call.key, lists: lists}
	resolved, failure := steps.resolve(call.target, support, search)
	call.aimAt(resolved)
	if failure != nil {
		return failure
	}

	// Authorize.
	call.grant, failure = g.authorize(&call.key, h, &found, &call.target)
	if failure != nil {
		return failure
	}
	g.noteProtection(call)

	// The request may pass. Count it, and only then spend memory on the rest of its body.
	if failure := g.admit(call, r); failure != nil {
		return failure
	}
	return call.content.prepare(&found)
}

// prepare turns the request into the one that its server gets, and completes its facts from the body.
func (c *content) prepare(found *names) *protocol.Failure {
	call := c.call
	c.noteJob(call)

	// A member has made these changes to its own request already.
	if !call.Trusted() {
		c.guard(found)
		if call.target.stored {
			c.useStore()
		}
		if failure := c.renameModel(found.model); failure != nil {
			return failure
		}
		if failure := c.checkOwner(); failure != nil {
			return failure
		}
	}

	c.detectSession()
	if failure := c.inspect(); failure != nil {
		return failure
	}
	call.MayBeTwoWay = c.mayBeTwoWay()
	call.Job = c.jobOf(call)
	if call.Role == exchange.App {
		if failure := c.checkTarget(call, c.r.Header); failure != nil {
			return failure
		}
	}
	c.setDigest()
	c.askForUsage()
	return nil
}

// refusal counts a failure of those steps, unless that was done. If this gate's files are old, it
// turns one that a newer key, model or path could explain into a 503. Another gate then tries another
// server, and a client tries again.
func (g *Gate) refusal(ctx context.Context, call *request, failure *protocol.Failure) *protocol.Failure {
	if failure.Rejection != "" && !failure.Final {
		failure = call.Reject(failure.Rejection, failure)
	}
	dependsOnFiles := failure.Status == http.StatusUnauthorized || failure.Status == http.StatusForbidden ||
		failure.Status == http.StatusNotFound
	if !dependsOnFiles || !g.outdated(ctx) {
		return failure
	}
	return protocol.Unavailable(
		"node " + g.cfg.Node + " was away during an apply, and may lack this request's key or model: " +
			"run 'hactl apply'",
	)
}

func (g *Gate) outdated(ctx context.Context) bool {
	return g.cfg.Outdated != nil && g.cfg.Outdated(ctx)
}

// ownAPI is in the path of each call of hastate's own services, which an instance would obey.
const ownAPI = "/hastate.v1."

// screen refuses a request that is not from the gate that it claims to be from, what no route
// accepts, and any request beyond Limits.Requests.
func (g *Gate) screen(call *request, r *http.Request) *protocol.Failure {
	switch app := call.head.app; {
	case app != nil && app.refusal != nil:
		return app.refusal
	case call.Trusted() && !g.hasPass(r):
		return protocol.Refuse(protocol.RefusedPass,
			"node "+g.cfg.Node+" does not know this gate: "+
				"it was restarted, or the request is not from a cluster member")
	case !httpguts.ValidHeaderFieldName(r.Method): // over HTTP/2 it could hold a whole request line
		return protocol.BadRequest(errors.New("the method is malformed"))
	case strings.Contains(r.URL.RawPath, " ") || strings.Contains(r.URL.RawQuery, " "): // only HTTP/2 lets it through
		return protocol.BadRequest(errors.New("the request target contains a space"))
	case strings.Contains(r.URL.Path, ownAPI):
		return protocol.BadRequest(errors.New(
			"this port is the gate, for model server clients: the hastate API is at hanode's --listen address",
		))
	case r.Method == http.MethodConnect:
		return &protocol.Failure{Status: http.StatusMethodNotAllowed, Reason: "the gate does not support CONNECT"}
	case g.requests.Load() > int64(g.cfg.Limits.Requests):
		return protocol.Busy("too many requests in progress at this node")
	}
	return nil
}

// enterAddress keeps a request from starting on a virtual address that is about to move. The caller
// calls leave when the request has ended.
func (g *Gate) enterAddress(r *http.Request) (leave func(), _ *protocol.Failure) {
	conn := downstream.ConnOf(r)
	if conn == nil {
		return func() {}, nil // the request did not come through the gate's own listener
	}
	leave, admitted := g.cfg.VirtualAddress.Admit(r.Context(), conn, isUpgrade(r))
	if admitted {
		return leave, nil
	}
	return leave, &protocol.Failure{
		Status: http.StatusServiceUnavailable,
		Code:   "address_moving",
		Reason: "node " + g.cfg.Node +
			" is stopping, and its address moves to another host: the request was not processed, try again",
	}
}
