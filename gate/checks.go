// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"errors"
	"net/http"
	"strconv"
	"strings"

	"github.com/cespare/xxhash/v2"
	"golang.org/x/net/http/httpguts"

	"github.com/hastate/hastate/gate/internal/downstream"
	"github.com/hastate/hastate/gate/internal/exchange"
	"github.com/hastate/hastate/gate/internal/protocol"
	"github.com/hastate/hastate/gate/internal/reqinfo"
)

// roleOf trusts a member's pass provisionally: checkPass refuses a wrong one.
func roleOf(r *http.Request, app *appRequest) exchange.Role {
	switch {
	case app != nil && app.relay != "" && app.refusal == nil:
		return exchange.Relay
	case app != nil:
		return exchange.App
	case r.Header.Get(protocol.HeaderPass) != "":
		return exchange.Member
	}
	return exchange.Client
}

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
	{untrusted, (*checker).authenticate},
	{everyone, (*checker).checkAddress},
	{exchange.Client, (*checker).routeByModel},
	{apps, (*checker).routeLikeApp},
	{untrusted, (*checker).checkKeyGroups},
	{untrusted, (*checker).admit},
	{untrusted, (*checker).admitKey},
	{untrusted, (*checker).renameModel},
	{untrusted, (*checker).checkOwner},
	{everyone, (*checker).inspect},
	{exchange.App, (*checker).checkTarget},
	{everyone, (*checker).checkCrashes},
	{untrusted, (*checker).askForUsage},
}

// checker is the state of one request's checks.
type checker struct {
	*Gate
	x *request
	r *http.Request
	// fields has what was read of the body so far. It is nil until readBody.
	fields *reqinfo.Fields
	// unreadable is why the gate cannot tell what the body means, or nil. Such a request is refused
	// if its route or owner depends on that. Otherwise it goes to the primary as it is, and only
	// once.
	unreadable *protocol.Failure
	// leaveAddress tells the virtual address that the request has ended.
	leaveAddress func()
}

func (s *checker) run() *protocol.Failure {
	for _, check := range checks {
		if check.roles&s.x.Role != 0 {
			if f := check.run(s); f != nil {
				return f
			}
		}
	}
	return nil
}

// checkPass verifies that a request is from the gate that it claims to be from.
func (s *checker) checkPass() *protocol.Failure {
	if s.x.app != nil {
		return s.x.app.refusal
	}
	if !s.hasPass(s.r) {
		return protocol.Refuse(protocol.RefusedPass,
			"node "+s.cfg.Node+" "+protocol.ReasonUnknownGate+
				": it was restarted, or the request is not from a cluster member")
	}
	s.x.KeyName = s.r.Header.Get(protocol.HeaderClient)
	return nil
}

// ownAPI is in the path of each call of hastate's own services, which an instance would obey.
const ownAPI = "/hastate.v1."

// checkRequestLine refuses what no route accepts.
func (s *checker) checkRequestLine() *protocol.Failure {
	r := s.r
	if up := r.Header.Get("Upgrade"); up != "" && (!strings.EqualFold(up, "websocket") || !r.ProtoAtLeast(1, 1)) {
		r.Header.Del("Upgrade") // a connection that became h2c would carry requests past this gate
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
	}
	return protocol.UnavailableIf(
		s.requests.Load() > int64(s.cfg.Limits.Requests),
		"too many requests in progress at this node",
	)
}

// checkAddress keeps a request from starting on a virtual address that is about to move.
func (s *checker) checkAddress() *protocol.Failure {
	ok := true
	if conn := downstream.ConnOf(s.r); conn != nil {
		s.leaveAddress, ok = s.cfg.VirtualAddress.Admit(s.r.Context(), conn, s.r.Header.Get("Upgrade") != "")
	}
	if ok {
		return nil
	}
	return &protocol.Failure{
		Status: http.StatusServiceUnavailable,
		Code:   "address_moving",
		Reason: "node " + s.cfg.Node +
			" is stopping, and its address moves to another host: the request was not processed, try again",
	}
}

// checkCrashes identifies a request that runs the model, and refuses it if it has crashed servers.
func (s *checker) checkCrashes() *protocol.Failure {
	x := s.x
	if x.Trusted() { // a continuation has another body than the client's
		x.Digest, _, _ = strings.Cut(s.r.Header.Get(protocol.HeaderDigest), ";")
	} else if x.Info.Kept && (x.Info.RunsModel || x.Info.ModelSpecific) && x.Body != nil {
		body, _ := x.Body.Whole(x.Length)
		digest := xxhash.NewWithSeed(xxhash.Sum64String(x.Group + x.Info.CleanPath))
		_, _ = digest.Write(body) // it never fails
		x.Digest = strconv.FormatUint(digest.Sum64(), 16)
	}
	return x.CheckCrashes(nil)
}
