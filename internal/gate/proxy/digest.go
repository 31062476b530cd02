// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"maps"
	"net/http"
	"slices"
	"strconv"
	"strings"

	"github.com/cespare/xxhash/v2"

	"github.com/hastate/hastate/internal/gate/protocol"
)

// headersOfATry are the beginnings of the headers that differ between two tries of one request, or
// between two ways to the server.
var headersOfATry = strings.Fields(`Accept-Encoding Amz-Sdk- B3 Baggage Connection Content-Length Date Expect
	Forwarded Grpc-Timeout Idempotency-Key Sentry-Trace Traceparent Tracestate Via X-Amzn-Trace-Id X-B3-
	X-Cloud-Trace-Context X-Correlation-Id X-Datadog- X-Envoy- X-Forwarded- X-Ha- X-Idempotency-Key X-Real-Ip
	X-Request-Id X-Stainless-`)

// setDigest identifies a request that runs the model, in case it crashes servers.
func (c *content) setDigest() {
	call := c.call
	if call.FromGate() { // a continuation has another body than the client's request
		call.Digest = protocol.ReadDigest(c.r.Header).ID
	}

	usesModel := call.Info.NeedsEngine || call.Info.ModelSpecific
	hasWholeBody := call.Info.Kept && call.Body != nil
	if call.Digest == "" && !call.Trusted() && usesModel && (hasWholeBody || c.waitIsOver()) {
		call.Digest = c.digest()
	}
}

// digest covers all input of the server. A known engine takes none from the headers.
func (c *content) digest() string {
	call := c.call
	digest := xxhash.New()
	_, _ = digest.WriteString(call.Group + call.Info.CleanPath + "?" + c.r.URL.RawQuery + "\n") // it never fails
	if c.shared.Cluster.Kind(call.Group).Generic {
		addHeaders(digest, c.r.Header)
	}

	// Without its body, a slow upload is recognized only in its own retries.
	body, whole := call.Body.View(call.Length)
	if !whole {
		body = []byte(call.ID)
	}
	_, _ = digest.Write(body)
	return strconv.FormatUint(digest.Sum64(), 16)
}

func addHeaders(digest *xxhash.Digest, header http.Header) {
	for _, name := range slices.Sorted(maps.Keys(header)) {
		beginsName := func(prefix string) bool { return strings.HasPrefix(name, prefix) }
		if !slices.ContainsFunc(headersOfATry, beginsName) {
			_, _ = digest.WriteString(name + ":" + strings.Join(header[name], ",") + "\n")
		}
	}
}
