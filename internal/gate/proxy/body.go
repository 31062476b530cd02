// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync/atomic"
	"time"

	"github.com/hastate/hastate/internal/gate/buffer"
	"github.com/hastate/hastate/internal/gate/exchange"
	"github.com/hastate/hastate/internal/gate/protocol"
	"github.com/hastate/hastate/internal/gate/reqinfo"
)

// content reads, scans and edits a request's body. Parse reads it up to its names, and prepare reads
// what else the request's target needs.
type content struct {
	*Gate
	call *request
	// r is the request as it arrived.
	r *http.Request
	// upload is nil until openUpload.
	upload *upload
	// waitEnds is when the gate stops waiting for the end of the body, or zero. See awaitMore.
	waitEnds time.Time
	// fields has what was read of the body so far. It is nil until openBody.
	fields *reqinfo.Fields
	// unreadable is why the gate cannot tell what the body means, or nil. Such a request is refused
	// if its route or owner depends on that. Otherwise it goes to the primary as it is, and only
	// once.
	unreadable *protocol.Failure
	// tolerant is set if the gate does not know the body's API, so that its content must not fail it.
	tolerant bool
	// checkRest runs for each part of the body that is read after Authorize. It may be nil.
	checkRest func(*reqinfo.Fields) *protocol.Failure
	// forbidden is set if a message has named a model that the key may not use.
	forbidden atomic.Bool
	// replaced is set if the server gets another body than the client sent.
	replaced bool
	// original is the client's body, if that was replaced and the request may start over.
	original []byte
}

// readBody buffers and decompresses the request's body, and sets c.fields and c.unreadable. Several
// steps may call it. If the body is too large for the buffer, or seems to be a two-way stream, it
// reads on only while needsMore returns true; a nil needsMore wants no more of such a body.
func (c *content) readBody(needsMore func() bool) *protocol.Failure {
	call := c.call
	compressed := c.compressed()
	c.openBody()

	// Read what fits.
	if compressed {
		needsMore = nil // a part of a compressed body shows nothing
	}
	c.fillBody(needsMore)
	if call.Body.BytesRead > 0 {
		call.Upload.Expects = false // net/http has sent 100 Continue at the first read
	}
	if failure := call.uploadFailure(); failure != nil {
		return failure
	}
	if call.Body.Ended.Load() {
		call.Length = call.Body.SentLength() // a chunked body now has a known length too
	}

	// If unreadable is set, an earlier call has already failed to decompress it.
	if compressed && c.unreadable == nil {
		if failure := c.decompress(); failure != nil {
			return failure
		}
	}

	// Python servers read JSON in UTF-16 and UTF-32, but the scanner does not.
	isJSON := call.Info.Dialect != nil || strings.Contains(call.head.contentType, "json")
	if isJSON && c.fields.Wide() {
		c.unreadable = &protocol.Failure{
			Status: http.StatusBadRequest,
			Reason: "the request body must be JSON in UTF-8",
		}
	}
	return nil
}

// compressed reports whether the body is compressed as a whole, which only the client's own can be.
// gRPC has messages, which the gate neither decompresses nor scans.
func (c *content) compressed() bool {
	return !c.replaced && !c.call.GRPC && reqinfo.Encoding(c.r.Header) != ""
}

// openBody sets up the buffer and c.fields, unless that was done. It reads nothing.
func (c *content) openBody() {
	call := c.call
	if call.Body != nil {
		return
	}
	c.resetFields()
	source := io.Reader(c.openUpload())
	plain := !c.compressed() && !call.GRPC // a compressed body is scanned when it is decompressed
	if plain {
		source = c.scanned(source)
	}
	call.Body = c.newBody(source, call.Length)
	call.Body.Frugal = plain && call.frugal()
}

// resetFields starts the scan of a new body.
func (c *content) resetFields() {
	h := &c.call.head
	c.fields = reqinfo.NewFields(h.contentType)
	if c.limitsNames(&c.call.key) && h.mayNameInBody() {
		c.fields.FindAdapters()
	}
}

// fillBody reads the body into memory until it ends or the buffer's limits are reached. For a body
// that is known not to fit or has outlasted awaitMore, it reads only while needsMore returns true.
// That may be nil.
func (c *content) fillBody(needsMore func() bool) {
	call := c.call
	body := call.Body

	// Parse treats a body for the response store in that way too, and leaves the rest to reserveForStore.
	_, atStore := storePath(&call.head.info)
	awaitsReservation := atStore && call.Length > buffer.SmallBody && !call.target.resolved && needsMore != nil

	for !body.Spooled() {
		bufferFull := len(body.Kept) == cap(body.Kept)
		tooLarge := bufferFull && call.Length >= 0 && (!body.Fits(call.Length) || awaitsReservation)
		needed := needsMore != nil && needsMore()
		if !needed && (tooLarge || !c.awaitMore()) {
			return
		}
		if !body.ReadMore() {
			return
		}
	}
}

// uploadFailure returns why reading the body has failed, or nil.
func (call *request) uploadFailure() *protocol.Failure {
	body := call.Body
	switch {
	case call.Slow.Load():
		return &protocol.Failure{Status: http.StatusRequestTimeout, Reason: exchange.ErrSlow.Error()}
	case body.Exceeded():
		return call.TooLarge()
	case body.Refusal.Load() != nil:
		return body.Refusal.Load()
	case body.Broken():
		return &protocol.Failure{Status: http.StatusBadRequest, Reason: "the request body is truncated or malformed"}
	}
	return nil
}

// newBody returns a buffer for a body that the steps read. length is -1 if it is unknown.
func (c *content) newBody(source io.Reader, length int64) *buffer.Body {
	call := c.call
	return &buffer.Body{
		Source:   source,
		Length:   length,
		MaxBody:  c.cfg.Limits.KeptBody,
		MaxInUse: call.MaxKept(),
		InUse:    &c.shared.Kept,
		Floor:    buffer.SmallBody,
		// A prompt may outlive its request, and the checks of gRPC messages hold parts of the buffer.
		Lent: !call.Info.Opaque() || call.GRPC,
	}
}

// decompress replaces a compressed body with its content, which the model server then gets too. It
// returns a failure if that content is empty or the scanner refuses it. If the content cannot be
// read, it only sets c.unreadable, because the request may still be forwarded as it is.
func (c *content) decompress() *protocol.Failure {
	call := c.call
	compressed, whole := call.Body.Whole(call.Length)
	alreadyTried := call.Trusted() // a member forwards a compressed body only if it failed at this
	if !whole || alreadyTried {
		c.unreadable = c.notBuffered(call.Body, "a compressed request")
		return nil
	}

	const unknownLength = -1
	plain := c.newBody(nil, unknownLength)
	err := reqinfo.Decompress(reqinfo.Encoding(c.r.Header), compressed, func(decoder io.Reader) {
		plain.Source = c.scanned(decoder)
		plain.ReadAll()
		plain.Source = nil // frees the decoder
	})
	if plain.Ended.Load() && plain.BytesRead > 0 {
		call.replaceBody(plain)
		return nil
	}

	// Forget what was decompressed, and say why that failed.
	plain.Release()
	c.resetFields()
	switch {
	case plain.Refusal.Load() != nil:
		return plain.Refusal.Load()
	case plain.Ended.Load():
		return protocol.BadRequest(errors.New("the compressed request body is empty"))
	case errors.Is(err, reqinfo.ErrEncoding):
		c.unreadable = &protocol.Failure{Status: http.StatusUnsupportedMediaType, Reason: err.Error()}
	case err != nil || plain.Broken():
		c.unreadable = &protocol.Failure{
			Status: http.StatusBadRequest,
			Reason: "the request body does not match its Content-Encoding",
		}
	default:
		c.unreadable = c.notBuffered(plain, "the content of a compressed request")
	}
	return nil
}

// replaceBody makes the gate send body, which is whole and not compressed, in place of the
// client's.
func (call *request) replaceBody(body *buffer.Body) {
	if call.MayReroute && !call.content.replaced {
		call.content.original, _ = call.Body.Whole(call.Length) // only a whole body is replaced
	}
	call.Body.Close()
	call.Body = body
	call.Length = body.BytesRead
	call.content.replaced = true
}

// replaceAndScan is replaceBody before inspect. It scans the new body, because later steps use the
// offsets of its fields.
func (c *content) replaceAndScan(data []byte) *protocol.Failure {
	call := c.call
	body := buffer.Whole(data, &c.shared.Kept)
	body.Once = call.Body.Once
	call.replaceBody(body)

	c.resetFields()
	if err := c.fields.Scan(data); err != nil {
		return protocol.BadRequest(err)
	}
	return nil
}

// setBodyHeaders makes the headers of an outgoing request match a body that the gate has buffered
// or replaced.
func (call *request) setBodyHeaders(out *http.Request) {
	// Drop what described the client's bytes.
	if call.content.replaced {
		out.Trailer = nil
		out.Header.Del("Content-Digest")
		out.Header.Del("Content-Md5")
		for _, name := range reqinfo.EncodingHeaders {
			out.Header.Del(name)
		}
	}

	// Send a known length in place of chunks, unless trailers need those.
	if call.Length > 0 && len(out.Trailer) == 0 && !call.GRPC {
		out.ContentLength = call.Length
		out.TransferEncoding = nil
	}
}

// notBuffered refuses a request that the gate must read to its end, and could not. Either the body
// can never fit, or the buffer is full for now. what names the request in the message.
func (c *content) notBuffered(body *buffer.Body, what string) *protocol.Failure {
	limit := min(body.MaxBody, c.cfg.Limits.KeptBytes)
	leastLength := max(body.Length, body.BytesRead+1) // at least one byte is still unread
	if leastLength <= limit {
		return buffer.Full()
	}
	return &protocol.Failure{
		Status: http.StatusRequestEntityTooLarge,
		Reason: fmt.Sprintf("%s must not exceed %d bytes (see kept_body and kept_bytes in gate.limits)", what, limit),
	}
}

// scanned returns a reader that passes a body through the scanner of the current fields.
func (c *content) scanned(source io.Reader) io.Reader {
	return &scannedBody{source: source, content: c, fields: c.fields}
}

// scannedBody scans a body as it is read. That goes on if the gate forwards the body before it has
// all of it: a refusal then aborts the upload, so that the server never has the whole request.
type scannedBody struct {
	source  io.Reader
	content *content
	// fields is nil once scanning has stopped.
	fields *reqinfo.Fields
}

// Read implements io.Reader.
func (s *scannedBody) Read(p []byte) (int, error) {
	n, err := s.source.Read(p)
	if s.fields == nil {
		return n, err
	}
	refusal := s.fields.Scan(p[:n])
	if check := s.content.checkRest; check != nil {
		if failure := check(s.fields); failure != nil {
			return 0, failure
		}
	}
	if refusal == nil {
		return n, err
	}

	call := s.content.call
	switch {
	case call.Trusted() || s.content.tolerant:
		// The server may have any API, or a member has let this body pass and would only send it
		// again after a refusal. So forward it, and stop scanning.
		s.content.unreadable = protocol.BadRequest(refusal)
		s.fields = nil
		return n, err
	case errors.Is(refusal, reqinfo.ErrLateReference):
		// The ID of a stored response came after the part that checkPrevious could buffer.
		return 0, s.content.notBuffered(call.Body, "a request that names a stored response")
	default:
		return 0, protocol.BadRequest(refusal)
	}
}
