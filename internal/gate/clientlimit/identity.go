// SPDX-License-Identifier: Apache-2.0

package clientlimit

import (
	"context"
	"crypto/sha256"
	"fmt"
	"net/http"
	"net/netip"
	"slices"
	"strings"

	"golang.org/x/net/http/httpguts"
)

// id is the hash of what identifies a client, so the table holds no secret and its entries have a
// fixed size.
type id [sha256.Size]byte

// parseKey returns the function that reads a client's name from its request.
func parseKey(key string) (func(*http.Request) string, error) {
	kind, name, _ := strings.Cut(key, ":")
	kind = strings.ToLower(strings.TrimSpace(kind))
	name = strings.TrimSpace(name)
	switch {
	case key == "", kind == "address" && name == "":
		return func(*http.Request) string { return "" }, nil
	case (kind == "api-key" || kind == "api_key") && name == "":
		return apiKey, nil
	case kind == "header" && strings.EqualFold(name, "Host"): // net/http removes it from the headers
		return func(r *http.Request) string { return strings.ToLower(r.Host) }, nil
	case kind == "header" && httpguts.ValidHeaderFieldName(name):
		return func(r *http.Request) string { return strings.Join(r.Header.Values(name), ",") }, nil
	}
	return nil, fmt.Errorf("invalid client key %q: use address, api-key or header:NAME", key)
}

// IsAPIKey reports whether a Config.Key identifies clients by their credentials.
func IsAPIKey(key string) bool {
	return slices.Contains(
		[]string{"api-key", "api_key", "header:authorization", "header:x-api-key", "header:api-key"},
		strings.ToLower(strings.ReplaceAll(key, " ", "")),
	)
}

// apiKey returns the key in the OpenAI or Anthropic form, without the scheme, whose spelling may
// vary.
func apiKey(r *http.Request) string {
	if words := strings.Fields(r.Header.Get("Authorization")); len(words) > 0 {
		return words[len(words)-1]
	}
	return r.Header.Get("X-Api-Key")
}

type nameKey struct{}

// WithName returns a request that a Table takes for that client's, whatever its headers say.
func WithName(r *http.Request, name string) *http.Request {
	return r.WithContext(context.WithValue(r.Context(), nameKey{}, name))
}

// identify returns the client of a request. One without a name is identified by its address.
func (t *Table) identify(r *http.Request) id {
	if name, given := r.Context().Value(nameKey{}).(string); given {
		return sha256.Sum256([]byte("given " + name))
	}
	if name := t.name(r); name != "" {
		return sha256.Sum256([]byte("name " + name))
	}
	addr := Address(r, t.cfg.Trusted, false)
	if addr.Is6() {
		const hostPrefix = 64 // a host can use any address in its /64
		addr = netip.PrefixFrom(addr, hostPrefix).Masked().Addr()
	}
	return sha256.Sum256(addr.AppendTo([]byte("address ")))
}

// Address returns the last address before the trusted proxies. The client may have written anything
// to the left of it in X-Forwarded-For. fromGate also trusts the sender, which is another gate.
func Address(r *http.Request, trusted []netip.Prefix, fromGate bool) netip.Addr {
	addr := parseAddr(r.RemoteAddr)
	hops := strings.Join(r.Header.Values("X-Forwarded-For"), ",")
	for ; fromGate ||
		slices.ContainsFunc(trusted, func(p netip.Prefix) bool { return p.Contains(addr) }); fromGate = false {
		comma := strings.LastIndexByte(hops, ',')
		previous := parseAddr(strings.TrimSpace(hops[comma+1:]))
		if !previous.IsValid() {
			break
		}
		addr = previous
		hops = hops[:max(comma, 0)]
	}
	return addr
}

// parseAddr reads an IP address with or without a port. The result is invalid if text is neither.
func parseAddr(text string) netip.Addr {
	withPort, err := netip.ParseAddrPort(text)
	addr := withPort.Addr()
	if err != nil {
		addr, _ = netip.ParseAddr(text)
	}
	return addr.Unmap().WithZone("")
}
