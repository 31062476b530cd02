// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"cmp"
	"context"
	"crypto/rand"
	"net/http"
	"strconv"
	"strings"
	"time"

	"github.com/hastate/hastate/internal/gate/clientlimit"
	"github.com/hastate/hastate/internal/gate/dialect"
	"github.com/hastate/hastate/internal/gate/downstream"
	"github.com/hastate/hastate/internal/gate/exchange"
	"github.com/hastate/hastate/internal/gate/protocol"
)

// request is an exchange with what only this package needs. Variables of this type are named call,
// to tell them from an http.Request.
type request struct {
	*exchange.Exchange

	// These are the results of the steps in Gate.decide, and only that function sets them. Until a
	// step has run, target is the default for the request's URL, and the others are zero.
	head   head
	key    clientKey
	target target
	grant  grant

	// content reads and edits the body.
	content content
	// rewriting is what changes on the way to the server and back.
	rewriting rewriting
	reply     *reply

	// keyClient counts the request against its API key's own limits. It may be nil.
	keyClient *clientlimit.Client
	// failure is the gate's own response to the client, or nil.
	failure *protocol.Failure
	// tokens is the response's usage.
	tokens dialect.UsageCounts
	// restart says whether the request starts over, and why.
	restart restart
}

// newRequest starts the exchange for a request.
func (g *Gate) newRequest(r *http.Request, app *appRequest) *request {
	call := &request{Exchange: &exchange.Exchange{Config: g.shared}}
	call.Role = roleOf(r, app)
	call.Began = time.Now()
	call.ID = requestID(r.Header)
	call.Length = r.ContentLength
	call.GRPC = isGRPC(r)
	call.RewriteHost = g.cfg.RewriteHost || r.Host == ""
	call.Copies.InUse = &g.shared.Kept
	call.Upload.Expects = r.ProtoAtLeast(1, 1) && r.Header.Get("Expect") != ""
	if r.ProtoMajor == 1 {
		call.Upload.Conn = downstream.ConnOf(r)
		call.Upload.HasBody = r.ContentLength != 0
	}

	if call.Trusted() {
		call.From = senderOf(r.Header)
		call.RewriteHost = call.RewriteHost || r.Header.Get(protocol.HeaderRewriteHost) != ""
	} else if app != nil {
		call.From.Prefilled = r.Header.Get(protocol.HeaderPrefilled) // for correctAppTokens
	}

	call.head = g.parseHead(r, call.Role, app)
	call.Named = call.head.named
	call.aimAt(g.targetOn(call.head.route, &call.head))
	return call
}

// aimAt gives the exchange the facts of a target.
func (call *request) aimAt(t target) {
	call.target = t
	call.Policy = t.route.policy()
	call.Info = t.info
}

// requestKey is the context key of a *request.
type requestKey struct{}

// requestOf finds the request in the context of one that the reverse proxy sends.
func requestOf(ctx context.Context) *request { return ctx.Value(requestKey{}).(*request) }

// roleOf says who has sent a request. It trusts a member's pass provisionally: Gate.screen refuses
// a wrong one.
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

// senderOf reads how another gate wants the local server to be used.
func senderOf(header http.Header) exchange.Sender {
	sender := exchange.Sender{
		Origin:     header.Get(protocol.HeaderOrigin),
		Placement:  protocol.ReadPlacement(header),
		AsFallback: header.Get(protocol.HeaderFallback) != "",
		Moved:      protocol.ReadDigest(header).Moved,
		Lost:       protocol.ReadDigest(header).Lost,
		GotError:   protocol.ReadDigest(header).GotError,
		Prefilled:  header.Get(protocol.HeaderPrefilled),
		Check:      header.Get(protocol.HeaderCheck) != "",
		Examine:    header.Get(protocol.HeaderExamine) != "",
	}
	sender.Epoch, _ = strconv.ParseUint(header.Get(protocol.HeaderEpoch), 10, 64) // 0 without the header

	// A gate that names itself or balances the request can send it to another server, unless it
	// says that this is its last try.
	mayResend := sender.Origin != "" || sender.Placement != nil
	sender.Resends = mayResend && header.Get(protocol.HeaderLastTry) == ""
	return sender
}

// maxRequestID is the length of the longest ID that the gate accepts.
const maxRequestID = 128

// requestID returns the ID that another gate or the client has given a request. It returns a new
// one if that is missing, too long, or not all visible ASCII.
func requestID(header http.Header) string {
	id := header.Get(protocol.HeaderPublicID)
	if header.Get(protocol.HeaderPass) != "" { // the sender claims to be a gate
		id = cmp.Or(header.Get(protocol.HeaderRequestID), id)
	}

	notVisibleASCII := func(r rune) bool { return r <= ' ' || r > '~' }
	if id == "" || len(id) > maxRequestID || strings.ContainsFunc(id, notVisibleASCII) {
		return "req_" + rand.Text()
	}
	return id
}
