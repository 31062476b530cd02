// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"mime"
	"strings"
	"time"

	"github.com/hastate/hastate/internal/gate/buffer"
)

// The client of a two-way stream waits for the response before it ends its body, so the gate must
// not wait for that end. It cannot tell such a stream from a slow upload, and sends both on like an
// upload that is too large for memory: with the same checks, balancing and retries.

// twoWayWait is how long the gate waits for the end of a body that may be a two-way stream. It
// limits the sum of the waits, because a client that streams audio never pauses for long.
const twoWayWait = 500 * time.Millisecond

// mayBeTwoWay reports whether a server could respond to a part of the request's body. A server of a
// known API does not, and none can use a part of a document. gRPC has detectSession instead.
func (c *content) mayBeTwoWay() bool {
	call := c.call
	h := &call.head
	if !h.hasBody || h.grpc || h.webSocket || (call.Length > 0 && isDocumentType(h.contentType)) {
		return false
	}
	if call.FromGate() && c.r.Header.Get("Expect") == "" {
		return false // that gate sets the header for such a body
	}
	isKnownAPI := !call.Info.Opaque() || (call.Info.Repeatable && !call.Info.DeclaredStateless)
	return !isKnownAPI && !h.isURLEncoded() && !c.compressed()
}

// isDocumentType reports whether a Content-Type announces JSON or a multipart form.
func isDocumentType(contentType string) bool {
	if contentType == "application/json" {
		return true
	}
	kind, _, _ := mime.ParseMediaType(contentType) // a malformed type announces nothing
	return kind == "application/json" || strings.HasSuffix(kind, "+json") || kind == "multipart/form-data"
}

// awaitMore reports whether a step should read on in a body of which it needs no more. For one that
// may be a two-way stream, it waits for the next part until twoWayWait is over.
func (c *content) awaitMore() bool {
	if c.call.Body.Complete() || !c.mayBeTwoWay() {
		return true
	}

	// A JSON object is a document under any type. The wait begins after its end.
	if c.fields != nil && c.fields.InObject() {
		c.waitEnds = time.Time{}
		return true
	}
	if c.waitEnds.IsZero() {
		c.waitEnds = time.Now().Add(twoWayWait)
	}
	return !c.waitIsOver() && c.upload.arrivesWithin(time.Until(c.waitEnds))
}

// waitIsOver reports whether the gate has stopped waiting for the end of the body.
func (c *content) waitIsOver() bool {
	return !c.waitEnds.IsZero() && !time.Now().Before(c.waitEnds)
}

// readSmallBody reads a small body before the first attempt, so that no switchover waits for a slow
// client.
func (c *content) readSmallBody() {
	call := c.call
	if call.Body == nil || call.Upload.Expects || call.Length <= 0 || call.Length > buffer.SmallBody {
		return
	}
	for c.awaitMore() && call.Body.ReadMore() {
	}
}
