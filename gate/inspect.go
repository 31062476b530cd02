// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"

	"github.com/hastate/hastate/gate/internal/reqinfo"
	"github.com/hastate/hastate/gate/resume"
	"github.com/hastate/hastate/internal/servers"
)

// inspect completes the request's Info. It reads the body only if the route acts on its content.
func (s *screening) inspect() *failure {
	x := s.x
	if !x.trusted() && x.Repeatable && x.Resume == resume.Off && (x.Balance != "" || s.cfg.Inference != nil && s.cfg.Inference(x.Group)) {
		x.Resume = resume.Auto
	}
	moves := x.Resume != resume.Off && x.Resume != resume.Never || x.Fallback != nil || x.Balance != "" || x.balanced != nil
	required := x.stored != nil && s.r.Method == http.MethodPost
	used := x.Repeatable && moves || x.Generates && x.Warm
	if x.length == 0 || x.body == nil && !required && (!used || s.r.Header.Get("Upgrade") != "" || x.peer && x.expects) {
		return nil
	}
	if f := s.readBody(nil); f != nil && !x.trusted() { // a peer's request fails at its attempt
		return f
	} else if x.Clients != nil && x.Clients.BodyBytes > 0 && x.length > x.Clients.BodyBytes {
		return s.tooLarge(x)
	}
	data, whole := x.body.whole(x.length)
	switch {
	case required && s.unreadable != nil:
		return s.unreadable
	case required && !whole:
		return s.notBuffered(x.body, "a request whose response is stored")
	case whole && !x.body.once && s.unreadable == nil:
		x.SetBody(data, s.fields, s.cfg.kindOf(x.Group))
		if x.ModelName == "" {
			x.ModelName, _ = s.fields.Model(s.r.Header.Get("Content-Type"), data) // only a route by model refuses an ambiguous one
		}
	default:
		x.Kept = whole && !x.body.once
	}
	return nil
}

// kindOf returns what is known about the servers of a group.
func (c *Config) kindOf(group string) servers.Kind {
	if c.Kind == nil {
		return servers.Kind{}
	}
	return servers.Of(c.Kind(group))
}

// readBody buffers the whole body if there is room, and otherwise only while wanted, which may be
// nil, returns true. It decompresses the body, and sets fields and unreadable. It may be called again.
func (s *screening) readBody(wanted func() bool) *failure {
	x, compressed := s.x, !s.x.replaced && !s.x.grpc && reqinfo.Encoding(s.r.Header) != ""
	if x.body == nil {
		s.fields = &reqinfo.Fields{}
		src := io.Reader(newUpload(s.r, s.w.control, x, s.cfg.Limits.Slow))
		if !compressed && !x.grpc {
			src = s.scanned(src)
		}
		x.body = s.newBody(src, x.length)
	}
	b := x.body
	// Looking for a form's model costs a pass over the buffer, so wanted is called only when that is full.
	for (len(b.kept) < cap(b.kept) || b.fits(x.length) || x.length < 0 || !compressed && wanted != nil && wanted()) && b.readMore() {
	}
	x.expects = x.expects && b.read == 0 // net/http sends 100 Continue at the first read
	switch {
	case x.slow.Load():
		return &failure{status: http.StatusRequestTimeout, reason: errSlow.Error()}
	case b.exceeded():
		return s.tooLarge(x)
	case b.refusal.Load() != nil:
		return b.refusal.Load()
	case b.broken():
		return &failure{status: http.StatusBadRequest, reason: "the request body is truncated or malformed"}
	case b.ended.Load():
		x.length = b.read
	}
	if compressed && s.unreadable == nil {
		if f := s.decompress(); f != nil {
			return f
		}
	}
	if isJSON := x.Dialect != nil || strings.Contains(s.r.Header.Get("Content-Type"), "json"); isJSON && s.fields.Wide() {
		s.unreadable = &failure{status: http.StatusBadRequest, reason: "the request body must be JSON in UTF-8"}
	}
	return nil
}

func (s *screening) newBody(src io.Reader, length int64) *body {
	return &body{src: src, length: length, limit: s.cfg.Limits.KeptBody, total: s.keptBytesFor(s.x), budget: &s.kept, floor: smallBody, lent: true}
}

// decompress replaces a compressed body with its content, which the model server then gets too. If
// that is not possible it sets unreadable.
func (s *screening) decompress() *failure {
	x := s.x
	compressed, whole := x.body.whole(x.length)
	if !whole || x.trusted() { // the client's gate has tried
		s.unreadable = s.notBuffered(x.body, "a compressed request")
		return nil
	}
	content := s.newBody(nil, -1)
	err := reqinfo.Decompress(reqinfo.Encoding(s.r.Header), compressed, func(r io.Reader) {
		content.src = s.scanned(r)
		content.readAll()
		content.src = nil // frees the decoder
	})
	if content.ended.Load() && content.read > 0 {
		x.replaceBody(content)
		return nil
	}
	content.settle()
	switch s.fields = new(reqinfo.Fields); {
	case content.refusal.Load() != nil:
		return content.refusal.Load()
	case content.ended.Load():
		return badRequest(errors.New("the compressed request body is empty"))
	case errors.Is(err, reqinfo.ErrEncoding):
		s.unreadable = &failure{status: http.StatusUnsupportedMediaType, reason: err.Error()}
	case err != nil || content.broken():
		s.unreadable = &failure{status: http.StatusBadRequest, reason: "the request body does not match its Content-Encoding"}
	default:
		s.unreadable = s.notBuffered(content, "the content of a compressed request")
	}
	return nil
}

// bodyState is a request's body, and how it differs from what the client sent.
type bodyState struct {
	body *body
	// copies counts what else the request holds in memory.
	copies reservation
	// replaced is set if body is not the client's, and pathChanged if ServerPath is not.
	replaced, pathChanged bool
	// alias is the model that the client named, if the server gets Route.ServedModel instead.
	alias string
	// stored is set if the request is for the gate's response store.
	stored *storedCall
	// transport wraps Gate.RoundTrip, unless it is nil.
	transport http.RoundTripper
}

// replaceBody makes the gate send b, which is whole and not compressed, in place of the client's body.
func (x *exchange) replaceBody(b *body) {
	x.body.settle()
	x.body, x.length, x.replaced = b, b.read, true
}

// describeBody makes the headers of an outgoing request match a body that the gate has buffered or replaced.
func (x *exchange) describeBody(out *http.Request) {
	if x.replaced {
		out.Trailer = nil
		for _, name := range append([]string{"Content-Digest", "Content-Md5"}, reqinfo.EncodingHeaders...) {
			out.Header.Del(name)
		}
	}
	if x.length > 0 && len(out.Trailer) == 0 && !x.grpc {
		out.ContentLength, out.TransferEncoding = x.length, nil
	}
}

// notBuffered refuses a request that the gate must read to its end, and could not.
func (s *screening) notBuffered(b *body, what string) *failure {
	if limit := min(b.limit, s.cfg.Limits.KeptBytes); max(b.length, b.read+1) > limit {
		return &failure{
			status: http.StatusRequestEntityTooLarge,
			reason: fmt.Sprintf("%s must not exceed %d bytes (see kept_body and kept_bytes in gate.limits)", what, limit),
		}
	}
	return bufferFull()
}

func badRequest(err error) *failure {
	return &failure{status: http.StatusBadRequest, reason: err.Error()}
}

func bufferFull() *failure {
	return failureIf(true, "the gate's request buffer is full (gate.limits.kept_bytes)")
}

// scanned passes a body through the scanner. That goes on if the gate forwards a body before it has
// all of it: a refusal then aborts the upload, so that the server never has the whole request.
func (s *screening) scanned(src io.Reader) io.Reader {
	fields := s.fields
	return readerFunc(func(p []byte) (int, error) {
		n, err := src.Read(p)
		if fields == nil {
			return n, err
		}
		switch refusal := fields.Scan(p[:n]); {
		case refusal == nil:
			return n, err
		case s.x.trusted(): // the client's gate has not inspected it, and would send it again
			fields, s.unreadable = nil, badRequest(refusal)
			return n, err
		case errors.Is(refusal, reqinfo.ErrLateReference):
			return 0, s.notBuffered(s.x.body, "a request that names a stored response")
		default:
			return 0, badRequest(refusal)
		}
	})
}

type readerFunc func(p []byte) (int, error)

func (f readerFunc) Read(p []byte) (int, error) { return f(p) }
