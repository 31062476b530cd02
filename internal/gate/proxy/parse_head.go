// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"cmp"
	"net/http"
	"slices"
	"strings"

	"github.com/hastate/hastate/internal/gate/exchange"
	"github.com/hastate/hastate/internal/gate/protocol"
	"github.com/hastate/hastate/internal/gate/reqinfo"
)

// head is what a request's line and headers say: the first result of Parse.
type head struct {
	method string
	// host is the one that the client asked for.
	host string
	// path is the client's, percent-decoded and without a base URL.
	path        string
	contentType string
	hasBody     bool
	grpc        bool
	webSocket   bool
	// preflight is set for a browser's CORS preflight.
	preflight bool
	// hasIdempotencyKey is set if the client says that the server recognizes a repetition.
	hasIdempotencyKey bool
	// app is nil unless an application gate has sent the request.
	app *appRequest
	// info is what the known APIs say about the path that the server gets on the default route.
	info reqinfo.Info
	address
}

// address is where a request can go by its URL and headers alone.
type address struct {
	base base
	// named is set if the client has chosen the group in protocol.HeaderGroup.
	named bool
	// route is the default: the one for a request that names no model.
	route Route
	// routes are those among which a model's name decides, or nil.
	routes []Route
	claim  claim
}

// parseHead reads the request line and the headers. It removes those that the gate does not obey.
func (g *Gate) parseHead(r *http.Request, role exchange.Role, app *appRequest) head {
	header := r.Header

	// Only WebSocket may upgrade. A connection that became h2c would carry requests past this gate.
	webSocket := strings.EqualFold(header.Get("Upgrade"), "websocket") && r.ProtoAtLeast(1, 1)
	if !webSocket {
		header.Del("Upgrade")
	}
	h := head{
		method:            r.Method,
		host:              r.Host,
		path:              r.URL.Path,
		contentType:       header.Get("Content-Type"),
		hasBody:           r.ContentLength != 0,
		grpc:              isGRPC(r),
		webSocket:         webSocket,
		preflight:         isPreflight(r),
		hasIdempotencyKey: header.Get("Idempotency-Key") != "" || header.Get("X-Idempotency-Key") != "",
		app:               app,
	}

	// A member has routed its request already, and the headers have the result.
	if role == exchange.Member {
		h.route = Route{Group: header.Get(protocol.HeaderGroup), Warm: header.Get(protocol.HeaderWarm) != ""}
		h.info = reqinfo.New(h.method, h.path, h.hasBody)
		return h
	}

	// A base URL selects a group as if the client had named it. A model's name there also selects
	// its route.
	group := ""
	if !g.cfg.IgnoreGroupHeader {
		group = header.Get(protocol.HeaderGroup)
	}
	h.base = g.cfg.baseOf(h.host, h.path, header.Get(protocol.HeaderModel))
	h.named = group != "" && h.base.group == ""
	if h.base.inPath {
		h.path = withoutPrefix(h.path, h.base.prefix())
	}
	h.route, h.routes = g.cfg.route(cmp.Or(h.base.group, group), h.host, h.path)
	if named, found := routeNaming(h.routes, h.base.name); found {
		h.route = named
	}

	// The path may belong to another group than the default.
	h.info = reqinfo.New(h.method, h.route.serverPath(h.path), h.hasBody)
	h.route, h.claim = g.routeByPath(&h)
	return h
}

// hasChoice reports whether a model's name could lead to another group than the default.
func (a *address) hasChoice() bool {
	return slices.ContainsFunc(a.routes, func(route Route) bool { return route.Group != a.route.Group })
}

// isBareHealthCheck reports whether a request is a health check that carries no input to a model.
func (h *head) isBareHealthCheck() bool {
	grpcCheck := h.grpc && h.info.ServerPath != "/ping" // the other paths for POST are gRPC methods
	hasInput := h.webSocket || (h.hasBody && !grpcCheck)
	return h.info.HealthCheck && !hasInput
}

// reads reports whether the request's method only reads.
func (h *head) reads() bool { return h.method == http.MethodGet || h.method == http.MethodHead }

// isPreflight reports whether r is a browser's CORS preflight, which precedes the request that the
// user made.
func isPreflight(r *http.Request) bool {
	return r.Method == http.MethodOptions && r.ContentLength == 0 && r.Header.Get("Access-Control-Request-Method") != ""
}

// isGRPC reports whether a request is gRPC, which needs HTTP/2. gRPC-Web is ordinary HTTP.
func isGRPC(r *http.Request) bool {
	return r.ProtoMajor == 2 && isGRPCType(r.Header.Get("Content-Type"))
}

func isGRPCType(contentType string) bool {
	rest, ok := strings.CutPrefix(contentType, "application/grpc")
	return ok && (rest == "" || rest[0] == '+' || rest[0] == ';')
}

// isUpgrade reports whether a request asks for another protocol. After parseHead, that can only be
// WebSocket.
func isUpgrade(r *http.Request) bool { return r.Header.Get("Upgrade") != "" }
