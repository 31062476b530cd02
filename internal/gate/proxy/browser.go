// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"cmp"
	"net/http"
	"net/url"
	"strings"

	"golang.org/x/net/http/httpguts"

	"github.com/hastate/hastate/internal/gate/protocol"
)

// A page that a browser opens, and an EventSource, cannot send a header of their choice. They send
// the key as the password of Basic authentication, or in the query. For WebSockets, see
// websocket_key.go.

// keyParameter is the query parameter for an API key. No server has one of that name.
const keyParameter = "hastate_key"

// requiresKeys reports whether clients need an API key, here or at this application gate's members.
func (g *Gate) requiresKeys() bool {
	if app := g.cfg.app; app != nil {
		return app.table.Load().KeyOptions != nil
	}
	return g.cfg.APIKeys != nil
}

// takeBrowserKey moves a browser's key to one of the keyHeaders. So no URL that a gate sends on has
// the key.
func takeBrowserKey(r *http.Request) {
	// A browser adds a saved password to any page's requests, so other sites must not gain from it.
	if user, password, ok := r.BasicAuth(); ok && !fromOtherSite(r) {
		r.Header.Set("Authorization", "Bearer "+cmp.Or(password, user))
	}

	var key string
	key, r.URL.RawQuery = cutKey(r.URL.RawQuery)
	if key != "" {
		r.Header.Set("Api-Key", key)
	}

	// A page that was opened with the key repeats it in each request, and many servers log that.
	page, query, _ := strings.Cut(r.Referer(), "?")
	if _, rest := cutKey(query); rest != query {
		r.Header.Set("Referer", strings.TrimSuffix(page+"?"+rest, "?"))
	}
}

// cutKey removes keyParameter from a query. key is empty unless it can be sent in a header.
func cutKey(query string) (key, rest string) {
	if !strings.Contains(query, keyParameter+"=") {
		return "", query
	}
	var others []string
	for parameter := range strings.SplitSeq(query, "&") {
		value, isKey := strings.CutPrefix(parameter, keyParameter+"=")
		if !isKey {
			others = append(others, parameter)
		} else if decoded, err := url.PathUnescape(value); err == nil && httpguts.ValidHeaderFieldValue(decoded) {
			key = decoded
		}
	}
	return key, strings.Join(others, "&")
}

// fromOtherSite reports whether a page of another origin has made a browser send a request, other
// than by a link that its user has followed.
func fromOtherSite(r *http.Request) bool {
	switch r.Header.Get("Sec-Fetch-Site") {
	case "same-origin", "none":
		return false
	case "": // browsers send it only over HTTPS and to localhost, and not with a WebSocket
		origin := r.Header.Get("Origin")
		return origin != "" && !isOwnOrigin(r, origin)
	}
	return r.Method != http.MethodGet || r.Header.Get("Sec-Fetch-Dest") != "document"
}

// isOwnOrigin reports whether a URL has the host that the client has used for the gate.
func isOwnOrigin(r *http.Request, address string) bool {
	_, host, _ := cutOrigin(address)
	return host != "" && strings.EqualFold(host, r.Host)
}

// challenge returns the WWW-Authenticate of a 401. Basic makes a browser ask its user for the key,
// or send the one that it has. That is for a page, and for what a server's own page requests.
func (g *Gate) challenge(call *request, r *http.Request) string {
	opensPage := strings.Contains(r.Header.Get("Accept"), "text/html")
	fromOwnPage := isOwnOrigin(r, r.Header.Get("Referer")) || isOwnOrigin(r, r.Header.Get("Origin"))
	pageAsksForKey := g.shared.Cluster.Kind(call.Group).WebPage
	if g.requiresKeys() && (opensPage || (fromOwnPage && !pageAsksForKey)) {
		return `Basic realm="API key as the password", charset="UTF-8"`
	}
	return "Bearer"
}

// allowOrigin lets a page read an error of the gate. Without CORS headers, a browser reports only
// a network error.
func allowOrigin(header http.Header, r *http.Request) {
	origin := r.Header.Get("Origin")
	if origin == "" {
		return
	}
	// A browser rejects "*" if the page has asked it to include credentials.
	header.Set("Access-Control-Allow-Origin", origin)
	header.Set("Access-Control-Allow-Credentials", "true")
	header.Set("Access-Control-Expose-Headers", "Retry-After, "+protocol.HeaderShouldRetry)
}

// passPreflight accepts a preflight that has failed, and reports whether it did. The browser then
// sends the request itself, whose error its page can read. That is safe only if it needs a key.
func (g *Gate) passPreflight(w http.ResponseWriter, r *http.Request) bool {
	if !isPreflight(r) || r.Header.Get("Origin") == "" || !g.requiresKeys() {
		return false
	}
	header := w.Header()
	header.Set("Access-Control-Allow-Methods", r.Header.Get("Access-Control-Request-Method"))
	header.Set("Access-Control-Allow-Headers", r.Header.Get("Access-Control-Request-Headers"))
	header.Set("Access-Control-Max-Age", "0")
	w.WriteHeader(http.StatusNoContent)
	return true
}
