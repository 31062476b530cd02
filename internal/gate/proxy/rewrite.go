// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"fmt"
	"maps"
	"net/http"
	"net/http/httputil"
	"net/netip"
	"net/url"
	"slices"
	"strings"

	"golang.org/x/net/http/httpguts"

	"github.com/hastate/hastate/internal/gate/clientside"
	"github.com/hastate/hastate/internal/gate/exchange"
	"github.com/hastate/hastate/internal/gate/protocol"
	"github.com/hastate/hastate/internal/gate/reqinfo"
	"github.com/hastate/hastate/internal/gate/routing"
	"github.com/hastate/hastate/internal/gate/stream"
)

// rewriting is what changes in one request and its response, besides the body and the alias.
type rewriting struct {
	// pathChanged is set if the server gets Info.ServerPath in place of the client's path.
	pathChanged bool
	// transport wraps Gate.RoundTrip, to store or sign responses. It may be nil.
	transport http.RoundTripper
	// rewriteIDs is that transport's step for a streamed response. It may be nil.
	rewriteIDs stream.Step
	// hideUsage is set if the gate has asked for the usage, and the client has not.
	hideUsage bool
	// messages is the body of the response to a client's gRPC call, or nil.
	messages *wholeMessages
}

// setServerPath sends a request to another spelling of its path than its client wrote.
func (c *content) setServerPath(cleanPath string) {
	call := c.call
	model := call.Info.ModelName
	call.Info = c.classify(call.target.route, &call.head, reqinfo.New(call.head.method, cleanPath, call.head.hasBody))
	call.Info.ModelName = model
	call.rewriting.pathChanged = true
}

// stripPrefixes turns the client's URL into the server's.
func (call *request) stripPrefixes(u *url.URL) {
	if base := call.head.base; base.inPath {
		strip(u, base.prefix())
	}
	if route := call.target.route; route.StripPath {
		strip(u, route.Path)
	}
}

// rewrite makes the request from which each attempt starts.
func (g *Gate) rewrite(proxied *httputil.ProxyRequest) {
	in := proxied.In
	out := proxied.Out
	call := requestOf(in.Context())

	// Replace the sender's gate headers with this gate's.
	protocol.DropGateHeaders(out.Header)
	if call.KeyName != "" {
		out.Header.Set(protocol.HeaderClient, call.KeyName)
	}
	if g.shared.IsApp { // the member needs these to find the same route
		out.Header.Set(protocol.HeaderOrigin, g.cfg.Node)
		if prefix := g.routingPrefix(&call.head, &call.target); prefix != "" {
			out.Header.Set(protocol.HeaderPrefix, prefix)
		}
		if call.Alias != "" {
			out.Header.Set(protocol.HeaderAlias, call.Alias)
		}
		for _, kind := range call.countedLimits() {
			out.Header.Add(protocol.HeaderCounted, kind)
		}
	}
	g.cfg.setForwarded(in, out.Header, call.Trusted())
	call.describeURL(in.Header, out.Header)
	if call.hidesModels() {
		out.Header.Del("Accept-Encoding") // the gate reads the response
	}
	out.Header.Del("Expect") // the client gets 100 Continue when its body is read

	// Share the map of trailers, which so far has only the announced names. upload.Read drops the
	// reserved ones again when the values arrive.
	dropReserved(in.Trailer)
	out.Trailer = in.Trailer

	// Set the path, and restore the whole query: the reverse proxy has dropped the parts that it
	// cannot parse.
	out.URL.Opaque = ""
	out.URL.RawQuery = in.URL.RawQuery
	if call.grant.anonymous {
		out.URL.RawQuery = "" // a server with one handler for all requests would take it as input
	}
	if call.rewriting.pathChanged {
		out.URL.Path = call.Info.ServerPath
		out.URL.RawPath = ""
	} else {
		call.stripPrefixes(out.URL)
	}
	keepPath(out.URL)

	call.setBodyHeaders(out)
}

// rewriteResponse lists what happens to a response on its way to the client. A stream's events pass
// the steps in this order. It runs at each gate on the path, so a step that must run once needs
// !call.FromGate().
func (g *Gate) rewriteResponse(call *request, res *http.Response) {
	// From here on, only a stream that can be resumed needs the request's body.
	call.content.original = nil
	call.selectSubprotocol(res)
	g.restoreBase(call, res)
	events := stream.New(call.Exchange, res, call.reply.writeNow)
	if resumable := clientside.Resume(call.Exchange, events); !resumable {
		call.Body.Release()
	}

	if events == nil { // the response is no stream
		call.readUsage(res)
		call.restoreAlias(res)
		call.watchGRPC(res)
		return
	}

	if res.StatusCode == http.StatusOK {
		if call.Alias != "" {
			events.Steps = append(events.Steps, call.aliasStep())
			events.RewriteLimit = g.cfg.Limits.KeptBody
		}
		if call.rewriting.rewriteIDs != nil {
			events.Steps = append(events.Steps, call.rewriting.rewriteIDs)
			events.RewriteLimit = g.cfg.Limits.KeptBody
		}
		if call.countsTokens() { // it joins and drops events, so add new steps above
			events.Steps = append(events.Steps, g.usageStep(call, res))
		}
	}
	res.Body = events
	if call.rewriting.hideUsage {
		events.WholeEvents = true // usageStep can drop only an event that the client has no part of
	}

	// A stream whose events may change has no known length.
	if events.RewriteLimit > 0 || events.WholeEvents {
		res.Header.Del("Content-Length")
		res.ContentLength = -1
	}
}

// isPlainDocument reports whether a response is a success in JSON that is not compressed.
func isPlainDocument(res *http.Response) bool {
	return res.StatusCode == http.StatusOK && res.Header.Get("Content-Encoding") == "" && exchange.IsJSON(res)
}

// keepUnframed keeps a response that ends with its connection in that form for HTTP/1 clients. In
// chunks it would seem whole, wherever it broke off.
func keepUnframed(res *http.Response) error {
	endsWithConnection := res.ProtoMajor == 1 && res.ContentLength < 0 && len(res.TransferEncoding) == 0
	if endsWithConnection {
		res.Header.Set("Transfer-Encoding", "identity")
	}
	return nil
}

// dropReserved removes the request trailers that a server could mistake for headers set by a gate.
func dropReserved(trailer http.Header) {
	maps.DeleteFunc(trailer, func(name string, _ []string) bool {
		return protocol.IsGateHeader(name) || isForwarded(name)
	})
}

// dropGateTrailers removes the trailers of a response that a client could mistake for a gate's.
func dropGateTrailers(header http.Header) {
	for name := range header {
		if trailer, ok := strings.CutPrefix(name, http.TrailerPrefix); ok && protocol.IsGateHeader(trailer) {
			delete(header, name)
		}
	}
}

// isForwarded reports whether a header is one with which proxies describe a client.
func isForwarded(name string) bool {
	return name == "Forwarded" || protocol.HasNamePrefix(name, "x-forwarded-")
}

// setForwarded sets the headers that tell the instance who the client is.
func (s *Settings) setForwarded(in *http.Request, out http.Header, fromMember bool) {
	trusted := fromMember || s.trustsProxy(in.RemoteAddr)
	s.copyForwarded(in.Header, out, trusted)
	if fromMember {
		return // the first gate has set them
	}

	// Add the sender to the chain, and fill in what no proxy before it has said.
	chain := routing.HostOf(in.RemoteAddr)
	if earlier := strings.Join(out["X-Forwarded-For"], ", "); earlier != "" {
		chain = earlier + ", " + chain
	}
	out.Set("X-Forwarded-For", chain)
	if out.Get("X-Forwarded-Host") == "" && in.Host != "" {
		out.Set("X-Forwarded-Host", in.Host)
	}
	if out.Get("X-Forwarded-Proto") == "" {
		scheme := "http"
		if in.TLS != nil {
			scheme = "https"
		}
		out.Set("X-Forwarded-Proto", scheme)
	}
}

// copyForwarded decides which of the sender's Forwarded and X-Forwarded-* headers pass. The reverse
// proxy has already removed the four standard ones from out, and left the others.
func (s *Settings) copyForwarded(in, out http.Header, trusted bool) {
	for name, values := range in {
		if !isForwarded(name) {
			continue
		}
		if hopByHop := httpguts.HeaderValuesContainsToken(in["Connection"], name); hopByHop {
			continue
		}
		switch {
		case trusted:
			out[name] = values
		case len(s.TrustedProxies) > 0: // and the sender is not among them
			delete(out, name)
		case name == "X-Forwarded-For": // without such a list, any sender's chain goes on
			out[name] = values
		}
	}
}

// trustsProxy reports whether a sender's host:port is within TrustedProxies.
func (s *Settings) trustsProxy(remote string) bool {
	if len(s.TrustedProxies) == 0 {
		return false
	}
	addrPort, _ := netip.ParseAddrPort(remote) // no prefix contains the zero address
	addr := addrPort.Addr().Unmap().WithZone("")
	return slices.ContainsFunc(s.TrustedProxies, func(prefix netip.Prefix) bool { return prefix.Contains(addr) })
}

// keepPath makes net/http send the path as the client wrote it. It would otherwise decode and
// re-encode all of a path that has one unusual character, which turns %2F into a slash.
func keepPath(u *url.URL) {
	if u.RawPath == "" || u.RawPath == u.EscapedPath() {
		return // net/http sends this path unchanged anyway
	}
	if !strings.HasPrefix(u.RawPath, "//") {
		u.Opaque = u.RawPath // net/http sends that as it is
		return
	}

	// As Opaque, this path would be sent as an authority. Encode the bytes that net/http does not
	// accept in RawPath, and no others.
	var encoded strings.Builder
	for _, b := range []byte(u.RawPath) {
		if b > '~' || strings.IndexByte("\"#<>\\^`{|}", b) >= 0 {
			fmt.Fprintf(&encoded, "%%%02X", b)
		} else {
			encoded.WriteByte(b)
		}
	}
	u.RawPath = encoded.String()
}
