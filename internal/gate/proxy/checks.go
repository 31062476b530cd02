// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"context"
	"errors"
	"net/http"
	"strconv"
	"strings"

	"github.com/cespare/xxhash/v2"
	"golang.org/x/net/http/httpguts"

	"github.com/hastate/hastate/internal/gate/downstream"
	"github.com/hastate/hastate/internal/gate/exchange"
	"github.com/hastate/hastate/internal/gate/protocol"
	"github.com/hastate/hastate/internal/gate/reqinfo"
)

// Sets of roles, for the table of checks.
const (
	apps      = exchange.App | exchange.Relay
	untrusted = exchange.Client | apps
	everyone  = exchange.Member | untrusted
)

// checks run in this order before a request is forwarded, each for the roles that it lists. A check
// may change the request, and the first failure refuses it. A check for clients needs the roles
// untrusted, because a member cannot rely on an application gate.
var checks = []struct {
	roles exchange.Role
	run   func(*checker) *protocol.Failure
}{
	{exchange.Member | exchange.App, (*checker).checkPass},
	{everyone, (*checker).checkRequestLine},
	{untrusted, (*checker).takeBrowserKey},
	{untrusted, (*checker).authenticate},
	{exchange.Client, (*checker).identifyKey},
	{everyone, (*checker).checkAddress},
	{untrusted, (*checker).checkBase},
	{exchange.Client, (*checker).admitUpload},
	{exchange.Client, (*checker).routeByModel},
	{exchange.Client, (*checker).searchForJob},
	{apps, (*checker).routeLikeApp},
	{untrusted, (*checker).checkKeyGroups},
	{untrusted, (*checker).admit},
	{untrusted, (*checker).admitKey},
	{untrusted, (*checker).renameModel},
	{untrusted, (*checker).checkKeyModels},
	{untrusted, (*checker).checkOwner},
	{everyone, (*checker).detectSession},
	{everyone, (*checker).inspect},
	{exchange.App, (*checker).checkTarget},
	{everyone, (*checker).checkCrashes},
	{untrusted, (*checker).askForUsage},
	{everyone, (*checker).noteJob},
}

// checker is the state of one request's checks.
type checker struct {
	*Gate
	// call is the gate's state for the request.
	call *request
	// r is the request as it arrived. Checks may change its headers, query and body.
	r *http.Request
	// fields has what was read of the body so far. It is nil until readBody.
	fields *reqinfo.Fields
	// unreadable is why the gate cannot tell what the body means, or nil. Such a request is refused
	// if its route or owner depends on that. Otherwise it goes to the primary as it is, and only
	// once.
	unreadable *protocol.Failure
	// tolerant is set if the body is read only for a hint, so that its content must not fail it.
	tolerant bool
	// checkLateHint is nil unless the hint may come after more than the gate can store.
	checkLateHint func() *protocol.Failure
	// leaveAddress tells the virtual address that the request has ended.
	leaveAddress func()
}

// run runs the checks for the request's role, and returns the first failure.
func (c *checker) run() *protocol.Failure {
	call := c.call
	for _, check := range checks {
		if check.roles&call.Role == 0 {
			continue
		}
		if failure := check.run(c); failure != nil {
			return c.unlessOutdated(failure)
		}
	}
	return nil
}

// unlessOutdated turns a refusal that a newer key, model or path could explain into a 503, if this
// gate's files are old. Another gate then tries another server, and a client tries again.
func (c *checker) unlessOutdated(failure *protocol.Failure) *protocol.Failure {
	dependsOnFiles := failure.Status == http.StatusUnauthorized || failure.Status == http.StatusForbidden ||
		failure.Status == http.StatusNotFound
	if !dependsOnFiles || !c.outdated(c.r.Context()) {
		return failure
	}
	return protocol.Unavailable(
		"node " + c.cfg.Node + " was away during an apply, and may lack this request's key or model: " +
			"run 'hactl apply'",
	)
}

func (g *Gate) outdated(ctx context.Context) bool {
	return g.cfg.Outdated != nil && g.cfg.Outdated(ctx)
}

// checkPass verifies that a request is from the gate that it claims to be from.
func (c *checker) checkPass() *protocol.Failure {
	call := c.call
	if call.app != nil {
		return call.app.refusal // appRequestOf has verified the pass
	}
	if !c.hasPass(c.r) {
		return protocol.Refuse(protocol.RefusedPass,
			"node "+c.cfg.Node+" does not know this gate: "+
				"it was restarted, or the request is not from a cluster member")
	}

	// The member has authenticated the client.
	call.KeyName = c.r.Header.Get(protocol.HeaderClient)
	return nil
}

// ownAPI is in the path of each call of hastate's own services, which an instance would obey.
const ownAPI = "/hastate.v1."

// checkRequestLine refuses what no route accepts, and any request beyond Limits.Requests.
func (c *checker) checkRequestLine() *protocol.Failure {
	r := c.r

	// Only WebSocket may upgrade. A connection that became h2c would carry requests past this gate.
	webSocket := strings.EqualFold(r.Header.Get("Upgrade"), "websocket") && r.ProtoAtLeast(1, 1)
	if isUpgrade(r) && !webSocket {
		r.Header.Del("Upgrade")
	}

	switch {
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
	case c.requests.Load() > int64(c.cfg.Limits.Requests):
		return protocol.Unavailable("too many requests in progress at this node")
	}
	return nil
}

// checkAddress keeps a request from starting on a virtual address that is about to move.
func (c *checker) checkAddress() *protocol.Failure {
	conn := downstream.ConnOf(c.r)
	if conn == nil {
		return nil // the request did not come through the gate's own listener
	}
	leave, admitted := c.cfg.VirtualAddress.Admit(c.r.Context(), conn, isUpgrade(c.r))
	c.leaveAddress = leave
	if admitted {
		return nil
	}
	return &protocol.Failure{
		Status: http.StatusServiceUnavailable,
		Code:   "address_moving",
		Reason: "node " + c.cfg.Node +
			" is stopping, and its address moves to another host: the request was not processed, try again",
	}
}

// checkCrashes identifies a request that runs the model by a digest, and refuses it if it has
// crashed servers.
func (c *checker) checkCrashes() *protocol.Failure {
	call := c.call
	usesModel := call.Info.NeedsEngine || call.Info.ModelSpecific
	hasWholeBody := call.Info.Kept && call.Body != nil
	switch {
	case call.Trusted():
		// Take the digest from the sending member, because a continuation has another body than the
		// client's request. The header is DIGEST;LEVEL.
		call.Digest, _, _ = strings.Cut(c.r.Header.Get(protocol.HeaderDigest), ";")
	case usesModel && hasWholeBody:
		body, _ := call.Body.Whole(call.Length)
		seed := xxhash.Sum64String(call.Group + call.Info.CleanPath)
		digest := xxhash.NewWithSeed(seed)
		_, _ = digest.Write(body) // it never fails
		call.Digest = strconv.FormatUint(digest.Sum64(), 16)
	}
	return call.CheckCrashes(nil) // nil: there is no attempt yet whose headers need the digest
}
