// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"cmp"
	"context"
	"crypto/rand"
	"net/http"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/hastate/hastate/internal/gate/apikeys"
	"github.com/hastate/hastate/internal/gate/clientlimit"
	"github.com/hastate/hastate/internal/gate/dialect"
	"github.com/hastate/hastate/internal/gate/downstream"
	"github.com/hastate/hastate/internal/gate/exchange"
	"github.com/hastate/hastate/internal/gate/protocol"
	"github.com/hastate/hastate/internal/gate/reqinfo"
	"github.com/hastate/hastate/internal/gate/stream"
)

// request is an exchange with what only the checks and the response's rewriting need. Variables of
// this type are named call, to tell them from an http.Request.
type request struct {
	*exchange.Exchange
	// route has only Group and Warm for a member's request.
	route Route
	// byModel are the routes among which the request's model decides, or nil.
	byModel []Route
	// base is the base URL that has selected the group, or empty.
	base string
	// baseInPath is set if the path starts with base. Otherwise a header had the name.
	baseInPath bool
	// own has the paths of all groups.
	own *ownPaths
	// owners are the groups that have the request's path as their own, or nil.
	owners []string
	// runsOnce is set if the route's group lists the path, but not as stateless.
	runsOnce bool
	// knownInference is set if the gate knows the path as inference, whatever the groups declare.
	knownInference bool
	// search is nil unless the request looks for the group that has a job.
	search *jobSearch
	// subprotocol is for a WebSocket's response if the server selects none. It may be empty.
	subprotocol string
	// app is nil unless an application gate has sent the request.
	app   *appRequest
	reply *reply
	// keyPolicy is nil unless the request's API key has options.
	keyPolicy *apikeys.Policy
	// keyless is set if a member has found no key that is valid for the request's group. Only a few
	// requests pass without one.
	keyless bool
	// forbiddenMessage is set if checkMessages has aborted the request.
	forbiddenMessage atomic.Bool
	// appKeyName is the key's name, if an application gate has looked it up. Unlike KeyName, it does
	// not prove that the key is still valid.
	appKeyName string
	// keyUnknown is set if that lookup has found no name.
	keyUnknown bool
	// lacksKey is set in that case too, and if the client has sent no key although members need one.
	lacksKey bool
	// unnamedKeys are the client's keys if their name is read only when the request ends.
	unnamedKeys []string
	// keyClient counts the request against its API key's own limits. It may be nil.
	keyClient *clientlimit.Client

	// routed is set once the request's model, if it names one, has selected the route.
	routed bool
	// failure is the gate's own response to the client, or nil.
	failure *protocol.Failure

	// bodyReplaced is set if the server gets another body than the client sent.
	bodyReplaced bool
	// pathChanged is set if the server gets Info.ServerPath in place of the client's path.
	pathChanged bool

	// stored is nil unless the request is for the gate's response store.
	stored *storedCall
	// transport wraps Gate.RoundTrip, to store or sign responses. It may be nil.
	transport http.RoundTripper
	// rewriteIDs is that transport's step for a streamed response. It may be nil.
	rewriteIDs stream.Step

	// messages is the body of the response to a client's gRPC call, or nil.
	messages *wholeMessages

	// tokens is the response's usage.
	tokens dialect.UsageCounts
	// hideUsage is set if the gate has asked for the usage, and the client has not.
	hideUsage bool

	// originalBody is the client's body, if that was replaced and MayReroute is set.
	originalBody []byte
	// rerouted is set if the request starts over: at the gate with an application gate's newer
	// settings, or with searchGoesOn at the next group.
	rerouted     bool
	searchGoesOn bool
}

// requestKey is the context key of a *request.
type requestKey struct{}

// requestOf finds the request in the context of one that the reverse proxy sends.
func requestOf(ctx context.Context) *request { return ctx.Value(requestKey{}).(*request) }

// newRequest reads the request line and the headers. app is nil unless r is from an application
// gate.
func (g *Gate) newRequest(r *http.Request, app *appRequest) *request {
	header := r.Header
	call := &request{app: app, own: g.own, Exchange: &exchange.Exchange{
		Config:      g.shared,
		Role:        roleOf(r, app),
		Began:       time.Now(),
		ID:          requestID(header),
		Length:      r.ContentLength,
		GRPC:        isGRPC(r),
		RewriteHost: g.cfg.RewriteHost || r.Host == "",
	}}
	call.Copies.InUse = &g.shared.Kept
	call.Upload.Expects = r.ProtoAtLeast(1, 1) && header.Get("Expect") != ""
	if r.ProtoMajor == 1 {
		call.Upload.Conn = downstream.ConnOf(r)
		call.Upload.HasBody = r.ContentLength != 0
	}

	// A member has routed its request already, and the headers have the result.
	if call.Trusted() {
		route := Route{Group: header.Get(protocol.HeaderGroup), Warm: header.Get(protocol.HeaderWarm) != ""}
		call.setRoute(route, r)
		call.From = senderOf(header)
		call.MayDetach = header.Get(protocol.HeaderDetach) != ""
		call.RewriteHost = call.RewriteHost || header.Get(protocol.HeaderRewriteHost) != ""
		return call
	}

	// Route any other request by its base URL, group, host and path. The checks route it by model.
	if g.cfg.IgnoreGroupHeader {
		header.Del(protocol.HeaderGroup)
	}
	if hasBase := g.routeByBase(call, r); !hasBase {
		namedGroup := header.Get(protocol.HeaderGroup)
		route, byModel := g.cfg.route(namedGroup, r.Host, r.URL.Path)
		call.setRoute(route, r)
		call.byModel = byModel
		call.Named = namedGroup != ""
	}
	g.routeByPath(call, r)
	if app != nil {
		call.From.Prefilled = header.Get(protocol.HeaderPrefilled) // for correctAppTokens
	}
	return call
}

// setRoute gives a request its route, and classifies it by the path that the server will get.
func (call *request) setRoute(route Route, r *http.Request) {
	call.route = route
	call.Policy = route.policy()

	serverURL := *r.URL
	call.stripPrefixes(&serverURL)
	hasBody := r.ContentLength != 0
	call.Info = reqinfo.New(r.Method, serverURL.Path, hasBody)
	call.knownInference = call.Info.Repeatable
	call.runsOnce = call.own.classify(route.Group, r.Method, &call.Info)
	call.Idempotent = isIdempotent(r) && (!call.runsOnce || hasIdempotencyKey(r))
}

// setServerPath sends a request to another path than its client wrote. It classifies the request
// again, and keeps its model.
func (call *request) setServerPath(method, path string) {
	model := call.Info.ModelName
	hasBody := call.Length != 0
	call.Info = reqinfo.New(method, path, hasBody)
	call.Info.ModelName = model
	call.pathChanged = true
}

// roleOf says who has sent a request. It trusts a member's pass provisionally: checkPass refuses a
// wrong one.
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
		Prefilled:  header.Get(protocol.HeaderPrefilled),
		Examine:    header.Get(protocol.HeaderExamine) != "",
	}
	sender.Epoch, _ = strconv.ParseUint(header.Get(protocol.HeaderEpoch), 10, 64) // 0 without the header

	// A gate that names itself or balances the request can send it to another server, unless it
	// says that this is its last try.
	mayResend := sender.Origin != "" || sender.Placement != nil
	sender.Resends = mayResend && header.Get(protocol.HeaderLastTry) == ""
	return sender
}

// isGRPC reports whether a request is gRPC, which needs HTTP/2. gRPC-Web is ordinary HTTP.
func isGRPC(r *http.Request) bool {
	return r.ProtoMajor == 2 && isGRPCType(r.Header.Get("Content-Type"))
}

func isGRPCType(contentType string) bool {
	rest, ok := strings.CutPrefix(contentType, "application/grpc")
	return ok && (rest == "" || rest[0] == '+' || rest[0] == ';')
}

// isIdempotent reports whether HTTP allows a request to run twice, by its method or by its
// idempotency key.
func isIdempotent(r *http.Request) bool {
	switch r.Method {
	case http.MethodGet, http.MethodHead, http.MethodOptions, http.MethodTrace, http.MethodPut, http.MethodDelete:
		return !isGRPC(r) && !isUpgrade(r)
	default:
		return hasIdempotencyKey(r)
	}
}

// hasIdempotencyKey reports whether the client says that the server recognizes a repetition.
func hasIdempotencyKey(r *http.Request) bool {
	return r.Header.Get("Idempotency-Key") != "" || r.Header.Get("X-Idempotency-Key") != ""
}

// isUpgrade reports whether a request asks for another protocol. After checkRequestLine, that can
// only be WebSocket.
func isUpgrade(r *http.Request) bool { return r.Header.Get("Upgrade") != "" }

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
