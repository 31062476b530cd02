// SPDX-License-Identifier: Apache-2.0

package exchange

import (
	"bytes"
	"context"
	"io"
	"net/http"
	"net/url"
	"slices"
	"strconv"

	"github.com/hastate/hastate/internal/gate/buffer"
	"github.com/hastate/hastate/internal/gate/protocol"
)

// NewRequest returns the request of an attempt. It is a copy of out, because an earlier attempt may
// still be reading its own. epoch is the lease under which it must run, or 0. With withBody, it
// gets a reader of the client's body. The caller sets the URL's host.
func (e *Exchange) NewRequest(
	ctx context.Context,
	out *http.Request,
	epoch uint64,
	withBody bool,
) (*http.Request, *protocol.Failure) {
	req := out.WithContext(ctx)
	req.Header = copyHeader(out.Header)
	req.URL = &url.URL{
		Scheme:     "http",
		Opaque:     out.URL.Opaque,
		Path:       out.URL.Path,
		RawPath:    out.URL.RawPath,
		RawQuery:   out.URL.RawQuery,
		ForceQuery: out.URL.ForceQuery,
	}
	if e.Body != nil && withBody {
		if err := e.attachBody(req); err != nil {
			return nil, protocol.UnavailableIf(true, err.Error())
		}
	}

	req.Header.Set(protocol.HeaderGroup, e.Group)
	req.Header.Set(protocol.HeaderRequestID, e.ID)
	if epoch != 0 {
		req.Header.Set(protocol.HeaderEpoch, strconv.FormatUint(epoch, 10))
	}
	return req, nil
}

// copyHeader returns a copy with room for the headers of an attempt. It shares the values, so they
// may be replaced or added to, but not changed.
func copyHeader(header http.Header) http.Header {
	const attemptHeaders = 8
	copied := make(http.Header, len(header)+attemptHeaders)
	for name, values := range header {
		copied[name] = slices.Clip(values)
	}
	return copied
}

// attachBody gives the request of an attempt its own reader of the client's body.
func (e *Exchange) attachBody(req *http.Request) error {
	body, err := e.Body.NewReader()
	if err != nil {
		return err
	}
	req.Body = body
	if e.GRPC && !e.Body.Ended.Load() {
		req.Body = newOpenStream(body)
	}
	// The transport uses GetBody to repeat a request of which it has written nothing.
	req.GetBody = e.Body.NewReader

	// Pass a small body as a bytes.Reader, which net/http sends in one packet with the headers.
	small := req.ContentLength > 0 && req.ContentLength <= buffer.SmallBody
	if small && !e.GRPC && !e.MayAwaitResponse() {
		if content, ok := e.Body.Gather(req.ContentLength); ok {
			req.Body = io.NopCloser(bytes.NewReader(content))
		}
	}
	return nil
}

// Explain returns the failure of an attempt with its real cause, and reports whether the server is
// at fault. The transport's error is only a symptom if the client's body was bad or the attempt was
// canceled. Explain also marks the attempt's span as failed. ctx is the attempt's.
func (e *Exchange) Explain(ctx context.Context, failure *protocol.Failure) (_ *protocol.Failure, byServer bool) {
	switch {
	case e.Body.Exceeded():
		failure = e.TooLarge()
	case e.Body.Broken():
		failure = &protocol.Failure{
			Status:  http.StatusBadRequest,
			Started: failure.Started,
			Final:   true,
			Reason:  "the request body is truncated or malformed",
		}
	case context.Cause(ctx) != nil:
		failure.Kind = KindOf(context.Cause(ctx))
		failure.Reason = context.Cause(ctx).Error()
	default:
		// The server is not at fault if it never got the request, or if the client has timed out.
		byServer = failure.Started && !e.Slow.Load()
	}
	e.Spans.failed(failure)
	return failure, byServer
}
