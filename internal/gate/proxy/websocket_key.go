// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"net/http"
	"strings"
)

const (
	subprotocolHeader = "Sec-Websocket-Protocol"
	// keySubprotocol precedes the API key of a browser, which cannot set the headers of a WebSocket.
	keySubprotocol = "openai-insecure-api-key."
)

// browserKey returns the API key among a WebSocket's subprotocols, or "", and the other ones.
func browserKey(header http.Header) (key string, others []string) {
	for offered := range strings.SplitSeq(strings.Join(header.Values(subprotocolHeader), ","), ",") {
		offered = strings.TrimSpace(offered)
		if rest, isKey := strings.CutPrefix(offered, keySubprotocol); isKey {
			key = rest
		} else if offered != "" {
			others = append(others, offered)
		}
	}
	return key, others
}

// removeBrowserKey removes the API key from a WebSocket's subprotocols. It returns
// clientKey.subprotocol.
func removeBrowserKey(header http.Header) string {
	key, others := browserKey(header)
	if key == "" {
		return ""
	}

	if len(others) == 0 {
		header.Del(subprotocolHeader)
		return keySubprotocol + key
	}
	header.Set(subprotocolHeader, strings.Join(others, ", "))
	return others[0]
}

// selectSubprotocol completes the handshake of a server that ignores subprotocols. A browser that
// has offered some closes the connection unless one is selected.
func (call *request) selectSubprotocol(res *http.Response) {
	upgraded := res.StatusCode == http.StatusSwitchingProtocols
	if upgraded && call.key.subprotocol != "" && res.Header.Get(subprotocolHeader) == "" {
		res.Header.Set(subprotocolHeader, call.key.subprotocol)
	}
}
