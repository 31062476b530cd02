// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"cmp"
	"crypto/rand"
	"maps"
	"net/http"
	"net/http/httputil"
	"net/netip"
	"net/url"
	"slices"
	"strings"

	"golang.org/x/net/http/httpguts"

	"github.com/hastate/hastate/gate/internal/clientside"
	"github.com/hastate/hastate/gate/internal/protocol"
	"github.com/hastate/hastate/gate/internal/routing"
	"github.com/hastate/hastate/gate/internal/stream"
)

// rewrite makes the request from which each attempt starts.
func (g *Gate) rewrite(p *httputil.ProxyRequest) {
	x := requestOf(p.In.Context())
	h := p.Out.Header
	protocol.DropGateHeaders(h)
	if x.KeyName != "" {
		h.Set(protocol.HeaderClient, x.KeyName)
	}
	if g.shared.IsApp { // the member needs these to find the same route
		h.Set(protocol.HeaderOrigin, g.cfg.Node)
		if x.route.StripPath {
			h.Set(protocol.HeaderPrefix, x.route.Path)
		}
		if x.Alias != "" {
			h.Set(protocol.HeaderAlias, x.Alias)
		}
	}
	g.cfg.forwarded(p.In, h, x.Trusted())
	h.Del("Expect")            // the client gets 100 Continue when its body is read
	dropReserved(p.In.Trailer) // the announced names; upload.Read drops the values
	p.Out.Trailer = p.In.Trailer
	// The reverse proxy drops what it cannot parse.
	p.Out.URL.Opaque = ""
	p.Out.URL.RawQuery = p.In.URL.RawQuery
	if x.pathChanged {
		p.Out.URL.Path = x.Info.ServerPath
		p.Out.URL.RawPath = ""
	} else if x.route.StripPath {
		strip(p.Out.URL, x.route.Path)
	}
	keepPath(p.Out.URL)
	x.describeBody(p.Out)
}

// rewriteResponse lists what happens to a response on its way to the client. A stream's events pass
// the steps in this order. It runs at each gate on the path, so a step that must run once needs
// !x.FromGate().
func (g *Gate) rewriteResponse(x *request, res *http.Response) {
	x.sentBody = nil
	e := stream.New(x.Exchange, res, x.reply.writeNow)
	if !clientside.Resume(x.Exchange, e) {
		x.Body.Release()
	}
	if e == nil {
		x.readUsage(res)
		x.restoreAlias(res)
		return
	}
	if res.StatusCode == http.StatusOK {
		if x.Alias != "" {
			e.Steps = append(e.Steps, stream.Rewriting(x.withAlias()))
			e.RewriteLimit = g.cfg.Limits.KeptBody
		}
		if x.rewriteIDs != nil {
			e.Steps = append(e.Steps, x.rewriteIDs)
			e.RewriteLimit = g.cfg.Limits.KeptBody
		}
		if x.countsTokens() { // it joins and drops events, so add new steps above
			e.Steps = append(e.Steps, g.usageStep(x, res))
		}
	}
	res.Body = e
	e.WholeEvents = e.WholeEvents || x.hideUsage
	if e.RewriteLimit > 0 || e.WholeEvents {
		res.Header.Del("Content-Length")
		res.ContentLength = -1
	}
}

// keepUnframed keeps a response that ends with its connection in that form for HTTP/1 clients. In
// chunks it would seem whole, wherever it broke off.
func keepUnframed(res *http.Response) error {
	if res.ProtoMajor == 1 && res.ContentLength < 0 && len(res.TransferEncoding) == 0 {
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

func isForwarded(name string) bool {
	return name == "Forwarded" || protocol.HasNamePrefix(name, "x-forwarded-")
}

// forwarded sets the headers that tell the instance who the client is. The reverse proxy has
// already removed the four standard ones from out.
func (s *Settings) forwarded(in *http.Request, out http.Header, peer bool) {
	trusted := peer || s.trusts(in.RemoteAddr)
	for name, values := range in.Header {
		switch {
		case !isForwarded(name):
		case httpguts.HeaderValuesContainsToken(in.Header["Connection"], name): // hop-by-hop
		case trusted, len(s.TrustedProxies) == 0 && name == "X-Forwarded-For":
			out[name] = values
		case len(s.TrustedProxies) > 0:
			delete(out, name)
		}
	}
	if peer {
		return // the first gate has set them
	}
	client := routing.HostOf(in.RemoteAddr)
	if before := strings.Join(out["X-Forwarded-For"], ", "); before != "" {
		client = before + ", " + client
	}
	out.Set("X-Forwarded-For", client)
	if out.Get("X-Forwarded-Host") == "" && in.Host != "" {
		out.Set("X-Forwarded-Host", in.Host)
	}
	if out.Get("X-Forwarded-Proto") == "" {
		out.Set("X-Forwarded-Proto", map[bool]string{false: "http", true: "https"}[in.TLS != nil])
	}
}

// trusts reports whether a client's host:port is within TrustedProxies.
func (s *Settings) trusts(remote string) bool {
	addr, _ := netip.ParseAddrPort(remote) // no prefix contains the zero address
	return slices.ContainsFunc(s.TrustedProxies, func(p netip.Prefix) bool {
		return p.Contains(addr.Addr().Unmap().WithZone(""))
	})
}

// keepPath makes net/http send the path as the client wrote it. It would otherwise decode and
// re-encode all of a path that has one unusual character, which turns %2F into a slash.
func keepPath(u *url.URL) {
	switch {
	case u.RawPath == "" || u.RawPath == u.EscapedPath():
	case strings.HasPrefix(u.RawPath, "//"): // as Opaque it would be sent as an authority
		segments := strings.Split(u.RawPath, "/")
		for i, s := range segments {
			s, _ = url.PathUnescape(s) // net/http has validated it
			segments[i] = url.PathEscape(s)
		}
		u.RawPath = strings.Join(segments, "/")
	default:
		u.Opaque = u.RawPath
	}
}

const maxRequestID = 128

// requestID returns the ID that another gate or the client has given a request, or a new one.
func requestID(h http.Header) string {
	id := h.Get(protocol.HeaderPublicID)
	if h.Get(protocol.HeaderPass) != "" {
		id = cmp.Or(h.Get(protocol.HeaderRequestID), id)
	}
	if id == "" ||
		len(id) > maxRequestID ||
		strings.ContainsFunc(id, func(r rune) bool { return r <= ' ' || r > '~' }) {
		return "req_" + rand.Text()
	}
	return id
}
