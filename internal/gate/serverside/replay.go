// SPDX-License-Identifier: Apache-2.0

package serverside

import (
	"bytes"
	"context"
	"errors"
	"net/http"
	"net/url"
	"time"

	"github.com/hastate/hastate/internal/engine/evidence"
	"github.com/hastate/hastate/internal/gate/answers"
	"github.com/hastate/hastate/internal/gate/dialect"
)

// maxReplayedBody allows for a short recording or a small image.
const maxReplayedBody = 256 << 10

// knownRequest implements evidence.Request. It does not change once the health checks can see it.
type knownRequest struct {
	server   *Server
	digest   string
	endpoint dialect.Endpoint
	method   string
	url      *url.URL
	host     string
	header   http.Header
	body     []byte

	// model is the server's version when it answered the request.
	model string
	// hung is set if it got no output here.
	hung    bool
	timeout time.Duration
}

// servedRequests implements evidence.Request with the latest distinct requests that a version has served,
// the newest first. One is not enough, because it may have gone bad, as when it names a file that is gone.
// It does not change.
type servedRequests [4]*knownRequest

// with returns the list after one more request. s may be nil.
func (s *servedRequests) with(request *knownRequest) *servedRequests {
	next := &servedRequests{request}
	if s == nil {
		return next
	}
	count := 1
	for _, earlier := range s {
		if earlier != nil && earlier.digest != request.digest && earlier.model == request.model && count < len(next) {
			next[count] = earlier
			count++
		}
	}
	return next
}

// Replay implements evidence.Request. There is a defect only if all requests show one.
func (s *servedRequests) Replay(ctx context.Context) (defect string) {
	for _, request := range s {
		if request == nil {
			break
		}
		if defect = request.Replay(ctx); defect == "" {
			break
		}
	}
	return defect
}

// noteRequest keeps what the server gets, if it is small and may run again.
func (v *Visit) noteRequest(req *http.Request) {
	request := v.request
	info := &request.Info
	mayRunAgain := info.Stateless && (v.placement != nil || (!info.Pinned && !info.MayStore))
	// This gate's own continuation of a stream has another body than the client's.
	isClientsOwn := req.ContentLength == request.Length && req.URL.Path == info.ServerPath
	isPlain := !request.GRPC && req.Header.Get("Upgrade") == ""
	if !info.NeedsEngine || !mayRunAgain || !isClientsOwn || !isPlain || request.Length > maxReplayedBody {
		return
	}
	body, whole := request.Body.Whole(request.Length)
	if !whole && request.Length != 0 {
		return
	}
	v.sent = knownRequest{
		server:   v.server,
		digest:   request.Digest,
		endpoint: info.Endpoint,
		method:   req.Method,
		url:      req.URL,
		host:     req.Host,
		header:   req.Header,
		body:     body,
	}
}

// Replay implements evidence.Request.
func (r *knownRequest) Replay(ctx context.Context) string {
	ctx, cancel := context.WithTimeout(ctx, r.timeout)
	defer cancel()
	defect := r.send(ctx)
	if r.hung && errors.Is(ctx.Err(), context.DeadlineExceeded) {
		return evidence.Missing
	}
	return defect
}

// send returns the defect of the server's answer, or "" if it has none or there is no answer.
func (r *knownRequest) send(ctx context.Context) string {
	req, err := http.NewRequestWithContext(ctx, r.method, "", bytes.NewReader(r.body))
	if err != nil {
		return ""
	}
	req.URL = r.url
	req.Host = r.host
	req.Header = r.header.Clone()
	req.Header.Del("Accept-Encoding")
	res, err := r.server.gate.Transports.HTTP1.RoundTrip(req)
	if err != nil {
		return ""
	}
	defer func() { _ = res.Body.Close() }() // its beginning is enough

	isOverloaded := res.StatusCode == http.StatusServiceUnavailable
	if res.StatusCode >= http.StatusInternalServerError && !isOverloaded && !isBadInput(res) {
		return evidence.Errors
	}
	judge := answers.New(r.endpoint, res)
	if judge == nil {
		return ""
	}
	switch verdict := judge.ReadAll(res.Body); {
	case verdict.Failed:
		return evidence.Errors
	case verdict.IsUnusable():
		return verdict.Answer.Defect()
	}
	return ""
}
