// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"maps"
	"net/http"
	"net/netip"
	"slices"
	"strings"

	"golang.org/x/net/http/httpguts"
)

// The headers of gates. An instance sees headerEpoch and headerGroup, a client headerEpoch.
const (
	// headerEpoch is the epoch that a request is sent under, and that it was answered under.
	headerEpoch = "X-Ha-Epoch"
	// headerGroup is the group of a request. A client may set it too.
	headerGroup = "X-Ha-Group"
	// headerPass shows that a gate sends the request.
	headerPass = "X-Ha-Pass"
	// headerOutcome is in the answer of a gate that could not get one of the instance.
	headerOutcome = "X-Ha-Outcome"
	// headerReason is why, for people.
	headerReason = "X-Ha-Reason"
	// headerRefusal is why, for the other gate, if it should do more than retry.
	headerRefusal = "X-Ha-Refusal"
	// headerFallback names the fallback target in a response, and marks such a request to a standby's gate.
	// Release 0.1.0 ignores it and treats the request as one of a route with Standbys.
	headerFallback = "X-Ha-Fallback"
	// headerRewriteHost asks the primary's gate to apply Settings.RewriteHost. Release 0.1.0 ignores it.
	headerRewriteHost = "X-Ha-Rewrite-Host"

	// prefix is what they begin with, in lower case.
	prefix = "x-ha-"
)

// The values of headerOutcome.
const (
	// notStarted: the instance has seen nothing of the request.
	notStarted = "not-started"
	// unknown: it may have done some of it.
	unknown = "unknown"
)

// The values of headerRefusal.
const (
	// refusedFull means that the model server has no room for a balanced request.
	refusedFull = "full"
	// refusedPass means that the request did not have this gate's pass.
	refusedPass = "pass"
)

// ours reports whether a header belongs to the gates.
func ours(name string) bool { return hasNamePrefix(name, prefix) }

// hasNamePrefix ignores case and treats '_' as '-', as servers do that pass headers on as variables.
func hasNamePrefix(name, prefix string) bool {
	return len(name) >= len(prefix) && strings.EqualFold(strings.ReplaceAll(name[:len(prefix)], "_", "-"), prefix)
}

// dropOurs takes the headers of gates away.
func dropOurs(h http.Header) {
	for name := range h {
		if ours(name) {
			delete(h, name)
		}
	}
}

// dropReserved removes the request trailers that a server could mistake for headers set by a gate.
func dropReserved(trailer http.Header) {
	maps.DeleteFunc(trailer, func(name string, _ []string) bool { return ours(name) || isForwarded(name) })
}

func isForwarded(name string) bool { return name == "Forwarded" || hasNamePrefix(name, "x-forwarded-") }

// sameEnd keeps an answer that ends with its connection in that form, for clients of HTTP/1: in chunks
// it would seem whole, wherever it broke off.
func sameEnd(res *http.Response) error {
	if res.ProtoMajor == 1 && res.ContentLength < 0 && len(res.TransferEncoding) == 0 {
		res.Header.Set("Transfer-Encoding", "identity")
	}
	return nil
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
	client := hostOf(in.RemoteAddr)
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
	return slices.ContainsFunc(s.TrustedProxies, func(p netip.Prefix) bool { return p.Contains(addr.Addr().Unmap().WithZone("")) })
}
