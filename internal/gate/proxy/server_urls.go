// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"cmp"
	"net/http"
	"net/url"
	"strings"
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

// restoreBase puts the client's base URL before the paths in a response's redirect and cookies. A
// server that has read forwardedPrefix has done so itself.
func (call *request) restoreBase(res *http.Response) {
	prefix := call.clientPrefix()
	if prefix == "" {
		return
	}
	client := call.reply.request
	hosts := [...]string{client.Host, cmp.Or(client.Header.Get("X-Forwarded-Host"), client.Host)}

	if location := res.Header.Get("Location"); location != "" {
		origin, host, rest := cutOrigin(location)
		if origin == "" || strings.EqualFold(host, hosts[0]) || strings.EqualFold(host, hosts[1]) {
			res.Header.Set("Location", origin+withPrefix(prefix, rest))
		}
	}
	for i, cookie := range res.Header["Set-Cookie"] {
		res.Header["Set-Cookie"][i] = cookieWithPrefix(prefix, cookie)
	}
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
