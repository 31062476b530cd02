// SPDX-License-Identifier: Apache-2.0

package exchange

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"io"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"sync"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/hastate/hastate/gate/internal/attempts"
	"github.com/hastate/hastate/gate/internal/buffer"
	"github.com/hastate/hastate/gate/internal/downstream"
	"github.com/hastate/hastate/gate/internal/protocol"
	"github.com/hastate/hastate/gate/internal/upstream"
)

// Upload is the state of the client's side of a request body.
type Upload struct {
	// Conn is nil unless the request came over HTTP/1 through the gate's listener. HasBody is set
	// only for HTTP/1.
	Conn    *downstream.Conn
	HasBody bool
	// Expects is set if the client waits for 100 Continue. Continue, if not nil, sends that.
	Expects  bool
	Continue func()
	once     sync.Once
}

// Resolve decides whether a waiting client is asked for its body. The first call counts.
func (u *Upload) Resolve(ask bool) {
	if u.Continue != nil && ask {
		u.once.Do(u.Continue)
	} else if u.Continue != nil {
		u.once.Do(func() {})
	}
}

// Unread reports whether an HTTP/1 request has a body that was not read to its end.
func (x *Exchange) Unread() bool { return x.Upload.HasBody && (x.Body == nil || !x.Body.Ended.Load()) }

// CodeRerouted marks the failure that Rerouted returns. No client sees it.
const CodeRerouted = "rerouted"

// Rerouted returns nil unless a waiting request is to start over with newer routes. No server may
// have started it.
func (x *Exchange) Rerouted() *protocol.Failure {
	if !x.MayReroute || !x.Config.Replaced.Load() {
		return nil
	}
	if _, whole := x.Body.Whole(x.Length); x.Length != 0 && (!whole || x.Body.Once) {
		return nil
	}
	return &protocol.Failure{
		Status: http.StatusServiceUnavailable,
		Code:   CodeRerouted,
		Reason: "the routes have changed",
	}
}

// ClientLeft reports whether the client of an unread request has disconnected. net/http notices
// that only after the body. A FIN queues behind the upload, so what has arrived is read and kept.
func (x *Exchange) ClientLeft() bool {
	for x.Upload.Conn != nil && x.Unread() {
		if readable, closed := x.Upload.Conn.Poll(); closed || !readable || !x.Body.ReadMore() {
			return closed
		}
	}
	return false
}

// ReadSmallBody reads a small body before the first attempt, so that no switchover waits for a slow
// client.
func (x *Exchange) ReadSmallBody(out *http.Request) {
	if !x.Upload.Expects && out.ContentLength <= buffer.SmallBody {
		x.Body.ReadAhead(out.ContentLength)
	}
}

// NewRequest copies out for an attempt, because an earlier attempt may still be reading its own.
// The caller sets the URL's host, and the body unless withBody is set.
func (x *Exchange) NewRequest(
	ctx context.Context,
	out *http.Request,
	epoch uint64,
	withBody bool,
) (*http.Request, *protocol.Failure) {
	req := out.WithContext(ctx)
	u := out.URL
	req.Header = out.Header.Clone()
	req.URL = &url.URL{
		Scheme:     "http",
		Opaque:     u.Opaque,
		Path:       u.Path,
		RawPath:    u.RawPath,
		RawQuery:   u.RawQuery,
		ForceQuery: u.ForceQuery,
	}
	if x.Body != nil && withBody {
		var err error
		req.Body, err = x.Body.NewReader()
		if err != nil {
			return nil, protocol.UnavailableIf(true, err.Error())
		}
		req.GetBody = x.Body.NewReader // the transport repeats a request of which it has written nothing
		if !x.GRPC && out.ContentLength > 0 && out.ContentLength <= buffer.SmallBody {
			if content, ok := x.Body.Gather(out.ContentLength); ok {
				// net/http sends this type in one packet with the headers.
				req.Body = io.NopCloser(bytes.NewReader(content))
			}
		}
	}
	req.Header.Set(protocol.HeaderGroup, x.Group)
	req.Header.Set(protocol.HeaderRequestID, x.ID)
	if epoch != 0 {
		req.Header.Set(protocol.HeaderEpoch, strconv.FormatUint(epoch, 10))
	}
	return req, nil
}

// CheckStatus closes a response that cannot be passed on.
func CheckStatus(req *http.Request, res *http.Response) *protocol.Failure {
	code := res.StatusCode
	if code < http.StatusOK && (code != http.StatusSwitchingProtocols || req.Header.Get("Upgrade") == "") {
		_ = res.Body.Close()
		return upstream.Failure(errors.New("invalid status or unrequested protocol switch"))
	}
	return nil
}

// Explain gives a failed attempt its real cause, also in its span, and reports whether the server
// is at fault. ctx is the attempt's.
func (x *Exchange) Explain(ctx context.Context, f *protocol.Failure) (_ *protocol.Failure, byServer bool) {
	if x.Body.Exceeded() {
		f = x.TooLarge()
	} else if x.Body.Broken() {
		f = &protocol.Failure{
			Status:  http.StatusBadRequest,
			Started: f.Started,
			Final:   true,
			Reason:  "the request body is truncated or malformed",
		}
	} else if cut := context.Cause(ctx); cut != nil {
		f.Reason = cut.Error()
	} else {
		byServer = f.Started && !x.Slow.Load()
	}
	x.Spans.failed(f)
	return f, byServer
}

// Accept makes a node's response the client's, and removes the headers of gates. ctx is the
// attempt's.
func (x *Exchange) Accept(ctx context.Context, a *Attempt, node string, res *http.Response) {
	// A client that sees the response first would never send the rest.
	x.Upload.Resolve(res.StatusCode < http.StatusMultipleChoices)
	if body := res.Body; x.GRPC {
		// HTTP/2 does not notice a cancellation while it waits for more of the request, and neither
		// does Close.
		context.AfterFunc(ctx, func() { _ = body.Close() })
		res.Body = &endingBody{body, a}
	}
	x.Result.Node = node
	x.Result.Status = res.StatusCode
	x.Result.Fallback = ""
	x.Spans.answered(res, a.Epoch)
	protocol.DropGateHeaders(res.Header)
	protocol.DropGateHeaders(res.Trailer)
	if a.Epoch != 0 {
		res.Header.Set(protocol.HeaderEpoch, strconv.FormatUint(a.Epoch, 10))
	} else if a.Kind() == attempts.Balanced {
		res.Header.Set(protocol.HeaderServer, node)
	}
	if a.Server.Node != "" || a.Kind() == attempts.Balanced {
		SetReader(res, &watched{res.Body, a})
	}
}

// SetReader makes a response's body read from r. That of a WebSocket stays writable.
func SetReader(res *http.Response, r io.Reader) {
	if socket, ok := res.Body.(io.WriteCloser); ok {
		res.Body = struct {
			io.Reader
			io.WriteCloser
		}{r, socket}
		return
	}
	res.Body = struct {
		io.Reader
		io.Closer
	}{r, res.Body}
}

// endingBody ends its attempt when it is closed.
type endingBody struct {
	io.ReadCloser
	attempt *Attempt
}

func (b *endingBody) Close() error {
	b.attempt.End()
	return b.ReadCloser.Close()
}

// watched notes since when a read waits for another gate, or for the local server of a pool.
type watched struct {
	io.Reader
	attempt *Attempt
}

func (w *watched) Read(p []byte) (int, error) {
	w.attempt.BeginWait(time.Now())
	defer w.attempt.EndWait()
	return w.Reader.Read(p)
}

// IsJSON reports whether a response is a JSON document.
func IsJSON(res *http.Response) bool {
	return strings.HasPrefix(res.Header.Get("Content-Type"), "application/json")
}

// GRPCStatus returns the status in a response's headers or trailers, or "".
func GRPCStatus(h http.Header) string {
	return cmp.Or(h.Get("Grpc-Status"), h.Get(http.TrailerPrefix+"Grpc-Status"))
}

// httpStatusOf maps gRPC status codes to HTTP, as google/rpc/code.proto does.
var httpStatusOf = [...]int{200, 499, 500, 400, 504, 404, 409, 403, 429, 400, 409, 400, 501, 500, 503, 500, 401}

// Code returns the status for metrics, traces and the access log. gRPC reports failures under
// status 200.
func (x *Exchange) Code(status int, h http.Header) int {
	text := GRPCStatus(h)
	if status != http.StatusOK || text == "" {
		return status
	}
	switch code, err := strconv.ParseUint(text, 10, 32); {
	case err != nil || code >= uint64(len(httpStatusOf)):
		return http.StatusInternalServerError
	case x.Result.Status == 0 && codes.Code(code) == codes.Aborted: // from the gate: the server was lost
		return http.StatusBadGateway
	default:
		return httpStatusOf[code]
	}
}
