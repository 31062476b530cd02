// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"

	"github.com/hastate/hastate/gate/internal/buffer"
	"github.com/hastate/hastate/gate/internal/exchange"
	"github.com/hastate/hastate/gate/internal/protocol"
	"github.com/hastate/hastate/gate/internal/reqinfo"
	"github.com/hastate/hastate/gate/resume"
)

// inspect completes the request's Info. It reads the body only if the route acts on its content.
func (s *checker) inspect() *protocol.Failure {
	x := s.x
	if !x.Trusted() &&
		x.Info.Repeatable &&
		x.Resume == resume.Off &&
		(x.Balance != "" || s.shared.Cluster.Inference(x.Group)) {
		x.Resume = resume.Auto
	}
	moves := x.Resume != resume.Off && x.Resume != resume.Never ||
		x.Fallback != nil ||
		x.Balance != "" ||
		x.From.Placement != nil
	required := x.stored != nil && s.r.Method == http.MethodPost
	used := x.Info.Repeatable && moves || x.Info.Generates && x.Warm
	if x.Length == 0 ||
		x.Body == nil && !required && (!used || s.r.Header.Get("Upgrade") != "" || x.FromGate() && x.Upload.Expects) {
		return nil
	}
	if f := s.readBody(nil); f != nil && !x.Trusted() { // a member's request fails at its attempt
		return f
	}
	if x.MaxBody > 0 && x.Length > x.MaxBody {
		return x.TooLarge()
	}
	data, whole := x.Body.Whole(x.Length)
	switch {
	case required && s.unreadable != nil:
		return s.unreadable
	case required && !whole:
		return s.notBuffered(x.Body, "a request whose response is stored")
	case whole && !x.Body.Once && s.unreadable == nil:
		x.describe(s.r.Header, data, s.fields)
		if x.Info.ModelName == "" {
			// Only a route by model refuses an ambiguous one.
			x.Info.ModelName, _ = s.fields.Model(s.r.Header.Get("Content-Type"), data)
		}
	default:
		x.Info.Kept = whole && !x.Body.Once
	}
	return nil
}

// describe records what a whole, uncompressed body says. fields has scanned it.
func (x *request) describe(header http.Header, body []byte, fields *reqinfo.Fields) {
	x.Info.SetBody(body, fields, x.Config.Cluster.Kind(x.Group))
	if x.Balance != "" && !x.FromGate() {
		x.Info.SetPlacement(header, body, fields)
	}
}

// readBody buffers the whole body if there is room, and otherwise only while wanted, which may be
// nil, returns true. It decompresses the body, and sets fields and unreadable. It may be called
// again.
func (s *checker) readBody(wanted func() bool) *protocol.Failure {
	compressed := !s.x.replaced && !s.x.GRPC && reqinfo.Encoding(s.r.Header) != ""
	x := s.x
	if x.Body == nil {
		s.fields = &reqinfo.Fields{}
		src := io.Reader(newUpload(s.r, x))
		if !compressed && !x.GRPC {
			src = s.scanned(src)
		}
		x.Body = s.newBody(src, x.Length)
	}
	b := x.Body
	// Looking for a form's model costs a pass over the buffer, so wanted is called only when that
	// is full.
	for (len(b.Kept) < cap(b.Kept) || b.Fits(x.Length) || x.Length < 0 || !compressed && wanted != nil && wanted()) &&
		b.ReadMore() {
	}
	x.Upload.Expects = x.Upload.Expects && b.BytesRead == 0 // net/http sends 100 Continue at the first read
	switch {
	case x.Slow.Load():
		return &protocol.Failure{Status: http.StatusRequestTimeout, Reason: exchange.ErrSlow.Error()}
	case b.Exceeded():
		return x.TooLarge()
	case b.Refusal.Load() != nil:
		return b.Refusal.Load()
	case b.Broken():
		return &protocol.Failure{Status: http.StatusBadRequest, Reason: "the request body is truncated or malformed"}
	case b.Ended.Load():
		x.Length = b.BytesRead
	}
	if compressed && s.unreadable == nil {
		if f := s.decompress(); f != nil {
			return f
		}
	}
	isJSON := x.Info.Dialect != nil || strings.Contains(s.r.Header.Get("Content-Type"), "json")
	if isJSON && s.fields.Wide() {
		s.unreadable = &protocol.Failure{
			Status: http.StatusBadRequest,
			Reason: "the request body must be JSON in UTF-8",
		}
	}
	return nil
}

func (s *checker) newBody(src io.Reader, length int64) *buffer.Body {
	return &buffer.Body{
		Source:   src,
		Length:   length,
		MaxBody:  s.cfg.Limits.KeptBody,
		MaxInUse: s.x.MaxKept(),
		InUse:    &s.shared.Kept,
		Floor:    buffer.SmallBody,
		Lent:     true,
	}
}

// decompress replaces a compressed body with its content, which the model server then gets too. If
// that is not possible it sets unreadable.
func (s *checker) decompress() *protocol.Failure {
	x := s.x
	compressed, whole := x.Body.Whole(x.Length)
	if !whole || x.Trusted() { // the client's gate has tried
		s.unreadable = s.notBuffered(x.Body, "a compressed request")
		return nil
	}
	content := s.newBody(nil, -1)
	err := reqinfo.Decompress(reqinfo.Encoding(s.r.Header), compressed, func(r io.Reader) {
		content.Source = s.scanned(r)
		content.ReadAll()
		content.Source = nil // frees the decoder
	})
	if content.Ended.Load() && content.BytesRead > 0 {
		x.replaceBody(content)
		return nil
	}
	content.Release()
	s.fields = new(reqinfo.Fields)
	switch {
	case content.Refusal.Load() != nil:
		return content.Refusal.Load()
	case content.Ended.Load():
		return protocol.BadRequest(errors.New("the compressed request body is empty"))
	case errors.Is(err, reqinfo.ErrEncoding):
		s.unreadable = &protocol.Failure{Status: http.StatusUnsupportedMediaType, Reason: err.Error()}
	case err != nil || content.Broken():
		s.unreadable = &protocol.Failure{
			Status: http.StatusBadRequest,
			Reason: "the request body does not match its Content-Encoding",
		}
	default:
		s.unreadable = s.notBuffered(content, "the content of a compressed request")
	}
	return nil
}

// replaceBody makes the gate send b, which is whole and not compressed, in place of the client's
// body.
func (x *request) replaceBody(b *buffer.Body) {
	if x.MayReroute && !x.replaced {
		x.sentBody, _ = x.Body.Whole(x.Length) // only a whole body is replaced
	}
	x.Body.Release()
	x.Body = b
	x.Length = b.BytesRead
	x.replaced = true
}

// replaceAndScan is replaceBody for the checks, which go on to use the offsets of its fields.
func (s *checker) replaceAndScan(data []byte) *protocol.Failure {
	b := buffer.Whole(data, &s.shared.Kept)
	b.Once = s.x.Body.Once
	s.x.replaceBody(b)
	s.fields = new(reqinfo.Fields)
	if err := s.fields.Scan(data); err != nil {
		return protocol.BadRequest(err)
	}
	return nil
}

// describeBody makes the headers of an outgoing request match a body that the gate has buffered or
// replaced.
func (x *request) describeBody(out *http.Request) {
	if x.replaced {
		out.Trailer = nil
		for _, name := range append([]string{"Content-Digest", "Content-Md5"}, reqinfo.EncodingHeaders...) {
			out.Header.Del(name)
		}
	}
	if x.Length > 0 && len(out.Trailer) == 0 && !x.GRPC {
		out.ContentLength = x.Length
		out.TransferEncoding = nil
	}
}

// notBuffered refuses a request that the gate must read to its end, and could not.
func (s *checker) notBuffered(b *buffer.Body, what string) *protocol.Failure {
	if limit := min(b.MaxBody, s.cfg.Limits.KeptBytes); max(b.Length, b.BytesRead+1) > limit {
		return &protocol.Failure{
			Status: http.StatusRequestEntityTooLarge,
			Reason: fmt.Sprintf("%s must not exceed %d bytes (see kept_body and kept_bytes in gate.limits)",
				what, limit),
		}
	}
	return buffer.Full()
}

// scanned passes a body through the scanner. That goes on if the gate forwards a body before it has
// all of it: a refusal then aborts the upload, so that the server never has the whole request.
func (s *checker) scanned(src io.Reader) io.Reader {
	fields := s.fields
	return readerFunc(func(p []byte) (int, error) {
		n, err := src.Read(p)
		if fields == nil {
			return n, err
		}
		switch refusal := fields.Scan(p[:n]); {
		case refusal == nil:
			return n, err
		case s.x.Trusted(): // the client's gate has not inspected it, and would send it again
			s.unreadable = protocol.BadRequest(refusal)
			fields = nil
			return n, err
		case errors.Is(refusal, reqinfo.ErrLateReference):
			return 0, s.notBuffered(s.x.Body, "a request that names a stored response")
		default:
			return 0, protocol.BadRequest(refusal)
		}
	})
}

type readerFunc func(p []byte) (int, error)

func (f readerFunc) Read(p []byte) (int, error) { return f(p) }
