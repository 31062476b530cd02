// SPDX-License-Identifier: Apache-2.0

package exchange

import (
	"cmp"
	"context"
	"errors"
	"io"
	"net/http"
	"strconv"
	"strings"

	"google.golang.org/grpc/codes"

	"github.com/hastate/hastate/internal/gate/attempts"
	"github.com/hastate/hastate/internal/gate/protocol"
	"github.com/hastate/hastate/internal/gate/upstream"
)

// CheckStatus returns a failure for a response whose status cannot be passed on, and closes its
// body. The only valid status below 200 is a protocol switch that the request has asked for.
func CheckStatus(req *http.Request, res *http.Response) *protocol.Failure {
	if res.StatusCode >= http.StatusOK {
		return nil
	}
	if res.StatusCode == http.StatusSwitchingProtocols && req.Header.Get("Upgrade") != "" {
		return nil
	}
	_ = res.Body.Close()
	return upstream.Failure(errors.New("invalid status or unrequested protocol switch"))
}

// Accept prepares the response of an attempt at a node for the client, and records it in the
// Result. ctx is the attempt's.
func (e *Exchange) Accept(ctx context.Context, attempt *Attempt, node string, res *http.Response) {
	// If the client still waits for 100 Continue, send that before a successful response. Otherwise
	// the client would never send its body.
	successful := res.StatusCode < http.StatusMultipleChoices
	e.Upload.Resolve(successful)

	if e.GRPC {
		// While HTTP/2 waits for more of the request, a cancellation alone does not end the stream,
		// and neither does Close. So each of the two causes the other.
		body := res.Body
		context.AfterFunc(ctx, func() { _ = body.Close() })
		res.Body = &endingBody{ReadCloser: body, attempt: attempt}
	}

	e.Result.Node = node
	e.Result.Status = res.StatusCode
	e.Result.Fallback = ""
	e.Spans.answered(res, attempt.Epoch)

	// Replace the headers that gates use among themselves with those for the client.
	remote := attempt.Server.Node != ""
	version := res.Header.Get(protocol.HeaderModelVersion)
	protocol.DropGateHeaders(res.Header)
	protocol.DropGateHeaders(res.Trailer)
	if remote && version != "" {
		res.Header.Set(protocol.HeaderModelVersion, version) // the server's own gate has set it
	}
	if attempt.Epoch != 0 {
		res.Header.Set(protocol.HeaderEpoch, strconv.FormatUint(attempt.Epoch, 10))
	} else if attempt.BeganAs() == attempts.Balanced {
		if node == e.Config.Node+protocol.SuccessorSuffix {
			node = e.Config.Node
		}
		res.Header.Set(protocol.HeaderServer, node)
	}

	// The watcher and the health checks need to know when another gate or a model sends nothing.
	if remote || attempt.Kind() == attempts.Balanced || e.Info.NeedsEngine {
		e.watch(attempt, res)
	}
}

// SetReader makes a response's body read from reader. The body of a WebSocket stays writable.
func SetReader(res *http.Response, reader io.Reader) {
	if socket, ok := res.Body.(io.WriteCloser); ok {
		res.Body = struct {
			io.Reader
			io.WriteCloser
		}{reader, socket}
		return
	}
	res.Body = struct {
		io.Reader
		io.Closer
	}{reader, res.Body}
}

// endingBody is a response body that ends its attempt when it is closed.
type endingBody struct {
	io.ReadCloser
	attempt *Attempt
}

func (b *endingBody) Close() error {
	b.attempt.End()
	return b.ReadCloser.Close()
}

// IsJSON reports whether a response is a JSON document.
func IsJSON(res *http.Response) bool {
	return strings.HasPrefix(res.Header.Get("Content-Type"), "application/json")
}

// GRPCStatus returns the status in a response's headers or trailers, or "".
func GRPCStatus(header http.Header) string {
	return cmp.Or(header.Get("Grpc-Status"), header.Get(http.TrailerPrefix+"Grpc-Status"))
}

// httpStatusOf maps gRPC status codes to HTTP, as google/rpc/code.proto does.
var httpStatusOf = [...]int{200, 499, 500, 400, 504, 404, 409, 403, 429, 400, 409, 400, 501, 500, 503, 500, 401}

// Code returns the HTTP status for metrics, traces and the access log. gRPC reports failures under
// status 200, so its own status is translated.
func (e *Exchange) Code(status int, header http.Header) int {
	grpcStatus := GRPCStatus(header)
	if status != http.StatusOK || grpcStatus == "" {
		return status
	}
	code, err := strconv.ParseUint(grpcStatus, 10, 32)
	if err != nil || code >= uint64(len(httpStatusOf)) {
		return http.StatusInternalServerError
	}

	// If no server has responded, Aborted is the gate's own report that the server was lost.
	if e.Result.Status == 0 && codes.Code(code) == codes.Aborted {
		return http.StatusBadGateway
	}
	return httpStatusOf[code]
}

// CopyHeaders returns the headers with the given names.
func CopyHeaders(from http.Header, names []string) http.Header {
	to := http.Header{}
	for _, name := range names {
		if values, ok := from[name]; ok {
			to[name] = values
		}
	}
	return to
}

// IsServerError reports whether a status is one with which a failed engine may respond.
func IsServerError(status int) bool {
	return status == http.StatusInternalServerError ||
		status == http.StatusBadGateway ||
		status == http.StatusServiceUnavailable
}
