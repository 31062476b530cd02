// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"net/http"
	"net/url"
	"regexp"
	"slices"
	"strings"

	"github.com/hastate/hastate/internal/gate/inference"
)

// This file makes the URLs that a server builds work for its client.

const forwardedPrefix = "X-Forwarded-Prefix"

// clientPrefix returns the base URL in the path of this gate's own client, percent-encoded, or "".
func (call *request) clientPrefix() string {
	if !call.head.base.inPath || call.head.app != nil { // an application gate's client may have used a header
		return ""
	}
	return (&url.URL{Path: call.head.base.prefix()}).EscapedPath()
}

// describeURL completes the headers that tell a server which URL its client has used.
func (call *request) describeURL(in, out http.Header) {
	// An application gate has described its client's connection, and this gate only its own.
	if call.head.app != nil {
		for _, name := range [...]string{"X-Forwarded-Proto", "X-Forwarded-Host", forwardedPrefix} {
			if values := in[name]; values != nil {
				out[name] = values
			}
		}
	}

	// An application gate has no list of trusted proxies, and often one before it that ends TLS.
	if call.Config.IsApp && in.Get("X-Forwarded-Proto") == "https" {
		out.Set("X-Forwarded-Proto", "https")
	}
	if prefix := call.clientPrefix(); prefix != "" {
		out.Set(forwardedPrefix, strings.TrimSuffix(out.Get(forwardedPrefix), "/")+prefix)
	}
}

// urlHeaderEndings are those of the headers whose whole value is a URL, such as Content-Location,
// Operation-Location and HX-Redirect.
var urlHeaderEndings = []string{"location", "-url", "-uri", "-redirect", "-asyncoperation", "service-worker-allowed"}

// embeddedURLs finds the URLs in the headers that have other text too. The URL is the second group.
var embeddedURLs = map[string]*regexp.Regexp{
	"Link":             regexp.MustCompile(`(<)([^>]*)`),
	"Refresh":          regexp.MustCompile(`(?i)([;,]\s*(?:url\s*=\s*)?['"]?)(.+)`),
	"Www-Authenticate": regexp.MustCompile(`(?i)(resource_metadata=")([^"]*)`),
}

// restoreBase puts the client's base URL before the paths in a response's headers. A server that has
// read forwardedPrefix has done so itself.
func (g *Gate) restoreBase(call *request, res *http.Response) {
	prefix := call.clientPrefix()
	if prefix == "" {
		return
	}
	client := call.reply.request
	atBase := func(location string) string {
		origin, host, rest := cutOrigin(location)
		isOwn := strings.EqualFold(host, client.Host) || strings.EqualFold(host, client.Header.Get("X-Forwarded-Host"))
		if origin != "" && !isOwn {
			return location
		}
		return origin + withPrefix(prefix, rest)
	}

	for name, values := range res.Header {
		for i, value := range values {
			switch pattern := embeddedURLs[name]; {
			case name == "Set-Cookie":
				values[i] = cookieWithPrefix(prefix, value)
			case pattern != nil:
				values[i] = pattern.ReplaceAllStringFunc(value, func(match string) string {
					groups := pattern.FindStringSubmatch(match)
					return groups[1] + atBase(groups[2])
				})
			case g.holdsURL(call.Group, name, value):
				values[i] = atBase(value)
			}
		}
	}
}

// holdsURL reports whether the whole value of a header is a URL. If its name does not say so, the value
// must: a checksum or a file's name may begin with a slash too.
func (g *Gate) holdsURL(group, name, value string) bool {
	name = strings.ToLower(name)
	if strings.HasPrefix(name, "x-accel-") { // it is for a proxy in front of the gate
		return false
	}
	if slices.ContainsFunc(urlHeaderEndings, func(ending string) bool { return strings.HasSuffix(name, ending) }) {
		return true
	}

	origin, _, rest := cutOrigin(value)
	if origin != "" {
		return rest != "/" // an origin alone, as in the headers of CORS, has no path
	}
	path, _, _ := strings.Cut(value, "?")
	return g.own.literals(group, http.MethodOptions, path) > 0 ||
		inference.StandardLiterals(http.MethodOptions, path) > 0
}

// cutOrigin splits a URL before its path. origin and host are empty for a relative one.
func cutOrigin(location string) (origin, host, rest string) {
	for _, scheme := range [...]string{"http://", "https://", "//"} {
		afterScheme, found := strings.CutPrefix(location, scheme)
		if !found {
			continue
		}
		host = afterScheme
		if end := strings.IndexAny(host, "/?#"); end >= 0 {
			host = host[:end]
		}
		return scheme + host, host, "/" + strings.TrimPrefix(afterScheme[len(host):], "/")
	}
	return "", "", location
}

// withPrefix puts a prefix before an absolute path that lacks it. A query may follow the path.
func withPrefix(prefix, target string) string {
	path, _, _ := strings.Cut(target, "?")
	if !strings.HasPrefix(path, "/") || strings.Contains(path+"/", prefix+"/") {
		return target
	}
	return prefix + target
}

// cookieWithPrefix applies withPrefix to the Path of a Set-Cookie header. Path=/ stays, because it
// includes the base URL, and a server's page may also call the gate's plain URL.
func cookieWithPrefix(prefix, cookie string) string {
	parts := strings.Split(cookie, ";")
	for i, attribute := range parts {
		name, path, _ := strings.Cut(attribute, "=")
		if i > 0 && strings.EqualFold(strings.TrimSpace(name), "Path") && path != "/" {
			parts[i] = name + "=" + withPrefix(prefix, path)
		}
	}
	return strings.Join(parts, ";")
}
