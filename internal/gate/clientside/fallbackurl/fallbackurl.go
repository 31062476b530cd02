// SPDX-License-Identifier: Apache-2.0

// Package fallbackurl sends requests to a route's fallback URL: another provider's API, which must
// learn nothing about the cluster or the client's credentials.
package fallbackurl

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"time"

	"golang.org/x/time/rate"

	"github.com/hastate/hastate/internal/base/sockets"
	"github.com/hastate/hastate/internal/gate/buffer"
	"github.com/hastate/hastate/internal/gate/dialect"
	"github.com/hastate/hastate/internal/gate/exchange"
	"github.com/hastate/hastate/internal/gate/jsonscan"
	"github.com/hastate/hastate/internal/gate/protocol"
	"github.com/hastate/hastate/internal/gate/reqinfo"
	"github.com/hastate/hastate/internal/gate/upstream"
)

// viaFallback marks a request to a fallback URL. If the URL is another gate, that one does not send
// it to its own URL, so two clusters can back each other up without a loop.
const viaFallback = "1.1 hastate-fallback"

// responseTimeout is how long the URL has to begin its response. Without streaming that includes the
// whole generation, so it is as long as the default timeout of the OpenAI SDKs.
const responseTimeout = 10 * time.Minute

// Only these headers pass between a client and the fallback URL. Any other may hold a credential or
// describe the cluster or the operator's account.
var (
	requestHeaders  = []string{"Content-Type", "Content-Encoding", "Accept", "Anthropic-Version"}
	responseHeaders = []string{"Content-Type", "Content-Encoding", "Content-Length", "Cache-Control"}
)

// Validate checks that text is the base URL of an API. Its errors do not quote the URL,
// which may contain a secret.
func Validate(text string) error {
	parsed, err := url.Parse(text)
	isHTTP := err == nil && (parsed.Scheme == "http" || parsed.Scheme == "https")
	if !isHTTP || parsed.Hostname() == "" {
		return errors.New("invalid URL: write it as https://api.example.org/v1")
	}
	if parsed.User != nil || parsed.RawQuery != "" || parsed.Fragment != "" {
		return errors.New("the URL must not contain credentials, a query or a fragment: put the key in an API key file")
	}
	if namesEndpoint(strings.TrimSuffix(parsed.Path, "/")) {
		return errors.New("the URL names an endpoint, but the gate appends the request's path: " +
			"write the base URL, such as https://api.example.org/v1")
	}
	return nil
}

// namesEndpoint reports whether a URL's path is that of an endpoint, as when it was copied from a
// provider's example request.
func namesEndpoint(path string) bool {
	return dialect.Lookup(http.MethodPost, path).Generates || strings.HasSuffix(path, "/embeddings")
}

var (
	// unversioned are the OpenAI endpoints that servers also accept without /v1.
	unversioned = []string{"/chat/completions", "/completions", "/embeddings", "/rerank", "/responses"}
	// apiVersion finds the version in the path of a base URL, as in /v1, /v1beta/openai and
	// /api/paas/v4.
	apiVersion = regexp.MustCompile(`//[^/]+.*/v\d+((alpha|beta)\d*)?(/|$)`)
)

// joinURL returns the URL for a request's path. base is a server's root, or the base URL that an
// OpenAI SDK takes, which includes the API version.
func joinURL(base, path string) string {
	base = strings.TrimSuffix(base, "/")
	// If base or path has no version, there is no second one to remove.
	if !apiVersion.MatchString(base) || slices.Contains(unversioned, path) {
		return base + path
	}

	// The version in base replaces that of an OpenAI endpoint. /v1/messages is Anthropic's.
	endpoint, isV1 := strings.CutPrefix(path, "/v1/")
	if isV1 && !strings.HasPrefix(endpoint, "messages") {
		return base + "/" + endpoint
	}

	// Other paths are relative to the root. An Anthropic SDK, too, appends the version itself.
	return strings.TrimSuffix(base, "/v1") + path
}

// newTransport returns the transport for requests to fallback URLs.
func newTransport() *http.Transport {
	dial := func(ctx context.Context, _, address string) (net.Conn, error) {
		return sockets.Dial(ctx, &net.Dialer{Timeout: upstream.DialTimeout}, address)
	}
	return &http.Transport{
		Proxy:                 http.ProxyFromEnvironment,
		DialContext:           dial,
		TLSHandshakeTimeout:   upstream.DialTimeout,
		DisableCompression:    true,
		IdleConnTimeout:       upstream.ServerIdle,
		MaxIdleConnsPerHost:   upstream.IdleConnections,
		ResponseHeaderTimeout: responseTimeout,
	}
}

// Sender has the connections to the fallback URLs of one gate.
type Sender struct {
	transport *http.Transport
	log       *slog.Logger
	// warning limits how often failures are logged.
	warning rate.Sometimes
}

// NewSender returns a Sender that logs its failures.
func NewSender(log *slog.Logger) *Sender {
	return &Sender{transport: newTransport(), log: log, warning: rate.Sometimes{Interval: time.Minute}}
}

// Close closes the idle connections.
func (s *Sender) Close() { s.transport.CloseIdleConnections() }

// MayTake reports whether a stateless request may go to the URL of its route. The URL gets none that
// came here as another gate's fallback, and none whose result would be useless from another model,
// such as an embedding.
func MayTake(request *exchange.Exchange, out *http.Request) bool {
	looped := slices.ContainsFunc(out.Header["Via"], func(via string) bool {
		return strings.Contains(via, viaFallback)
	})
	wrongModel := request.Info.ModelSpecific && request.Fallback.Model != ""
	return out.Method == http.MethodPost && !request.GRPC && !looped && !wrongModel
}

// Send returns the response of the route's URL to a client's request. It fails unless that is a
// result, or the client's own error.
func (s *Sender) Send(
	ctx context.Context,
	request *exchange.Exchange,
	out *http.Request,
) (*http.Response, *protocol.Failure) {
	req, err := newRequest(ctx, request, out)
	if err != nil {
		return nil, protocol.Unavailable("the request cannot be sent to the fallback URL: " + err.Error())
	}

	res, err := s.transport.RoundTrip(req)
	if err != nil {
		failure := s.failed(ctx, request, req, err)
		// Unless it is known that nothing was sent, the URL may have run the request.
		failure.Started = upstream.Failure(err).Started
		return nil, failure
	}
	if !isForClient(res.StatusCode) {
		_ = res.Body.Close() // it may quote the operator's key
		return nil, s.failed(ctx, request, req, errors.New("status "+res.Status))
	}

	res.Header = exchange.CopyHeaders(res.Header, responseHeaders)
	res.Trailer = nil
	return res, nil
}

// failed returns the failure of an attempt at the fallback URL. It logs err at a limited rate,
// unless the attempt was canceled.
func (s *Sender) failed(
	ctx context.Context,
	request *exchange.Exchange,
	req *http.Request,
	err error,
) *protocol.Failure {
	if ctx.Err() == nil {
		s.warning.Do(func() {
			s.log.Warn("request to the fallback URL failed",
				"group", request.Group,
				"host", req.URL.Host,
				"error", err)
		})
	}
	return &protocol.Failure{Status: http.StatusBadGateway, Reason: "the fallback URL failed", Cause: err}
}

// isForClient reports whether a status of the fallback URL is a result or the client's own error.
func isForClient(status int) bool {
	switch status {
	case http.StatusBadRequest, http.StatusRequestEntityTooLarge, http.StatusUnprocessableEntity:
		return true
	default:
		return status >= 200 && status <= 299
	}
}

// newRequest builds the request for the fallback URL from the client's path and body. It omits the
// query, which may hold a key.
func newRequest(ctx context.Context, request *exchange.Exchange, out *http.Request) (*http.Request, error) {
	path := (&url.URL{Path: out.URL.Path}).EscapedPath()
	req, err := http.NewRequestWithContext(ctx, out.Method, joinURL(request.Fallback.URL(), path), http.NoBody)
	if err != nil {
		return nil, err
	}

	req.Header = exchange.CopyHeaders(out.Header, requestHeaders)
	req.Header.Set("Via", viaFallback)
	if request.Fallback.Authorization != nil {
		authorization := request.Fallback.Authorization()
		req.Header.Set("Authorization", authorization)
		if request.Info.Dialect == dialect.Messages {
			// Anthropic's API takes the key in a header of its own.
			req.Header.Set("X-Api-Key", strings.TrimPrefix(authorization, "Bearer "))
		}
	}

	if request.Body == nil {
		return req, nil
	}
	body, err := requestBody(request, out)
	if err != nil {
		return nil, err
	}
	req.Body = io.NopCloser(bytes.NewReader(body))
	req.ContentLength = int64(len(body))
	return req, nil
}

// requestBody returns the client's body, with the model name that the fallback URL should get.
func requestBody(request *exchange.Exchange, out *http.Request) ([]byte, error) {
	// Buffer the whole body first, so that the request can still go to a primary if the URL fails.
	for !request.Body.Ended.Load() {
		if !request.Body.ReadMore() {
			break
		}
	}
	body, whole := request.Body.Load()
	if !whole {
		return nil, buffer.ErrNotKept
	}

	switch {
	case request.Fallback.Model != "":
		return withModel(body, request.Fallback.Model)
	case request.Alias != "":
		// Restore the client's name, because only this cluster's servers know Route.ServedModel.
		return reqinfo.WithModel(out.Header.Get("Content-Type"), body, request.Alias), nil
	default:
		return body, nil
	}
}

// withModel returns a JSON request with another model name.
func withModel(body []byte, model string) ([]byte, error) {
	var fields map[string]json.RawMessage
	if json.Unmarshal(body, &fields) != nil || fields == nil {
		return nil, errors.New("the model name can only be replaced in a JSON object")
	}
	fields["model"] = jsonscan.Line(model)
	return json.Marshal(fields)
}
