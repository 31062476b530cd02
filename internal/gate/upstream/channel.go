// SPDX-License-Identifier: Apache-2.0

package upstream

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"io"
	"net/http"
	"net/url"
	"time"

	"golang.org/x/sync/singleflight"

	"github.com/hastate/hastate/internal/engine/prefill"
	"github.com/hastate/hastate/internal/gate/protocol"
	"github.com/hastate/hastate/internal/gate/reqinfo"
	"github.com/hastate/hastate/internal/gate/warm"
)

const (
	// RenderTimeout allows for Ollama, which loads the model to render a prompt.
	RenderTimeout   = 30 * time.Second
	maxGateResponse = 32 << 10

	engineHealthPath = "/health_generate"
	healthPath       = "/health"
)

// Channel sends a gate's own requests to a server or to another gate.
type Channel struct {
	Through http.RoundTripper
	Address string
	Host    string
	Header  http.Header
	// Limit bounds a response's body.
	Limit int64
	// HealthPath replaces the usual paths of a health check, if it is set.
	HealthPath string
	// Checks merges concurrent health checks.
	Checks *singleflight.Group
}

// ForAttempt returns the channel to the server of an attempt, with the client's credentials.
// Another gate forwards its requests like any others.
func (c Channel) ForAttempt(attempt *http.Request) Channel {
	c.Address = attempt.URL.Host
	c.Host = attempt.Host
	c.Header = warm.CleanHeader(attempt.Header)
	for _, name := range append(
		[]string{protocol.HeaderWarm, protocol.HeaderBalance, protocol.HeaderDigest, protocol.HeaderPrefilled},
		reqinfo.EncodingHeaders...,
	) {
		c.Header.Del(name)
	}
	c.Header.Set("Content-Type", "application/json")
	return c
}

// PassError is why another gate has refused this one's pass.
type PassError string

func (e PassError) Error() string { return string(e) }

// Do returns the status and body of a response. An error of the connection is a *protocol.Failure.
func (c Channel) Do(ctx context.Context, timeout time.Duration, method, path string, body []byte) (int, []byte, error) {
	res, response, err := c.Send(ctx, timeout, method, path, body)
	if res == nil {
		return 0, nil, err
	}
	if res.Header.Get(protocol.HeaderOutcome) != "" {
		failure := protocol.ReadFailure(res.Header)
		if failure.Refusal == protocol.RefusedPass {
			return 0, nil, PassError(failure.Reason)
		}
		return 0, nil, errors.New(failure.Reason)
	}
	return res.StatusCode, response, err
}

// Send is Do for a caller that needs the headers. The response's body is closed.
func (c Channel) Send(
	ctx context.Context,
	timeout time.Duration,
	method, path string,
	body []byte,
) (*http.Response, []byte, error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, method, "", bytes.NewReader(body))
	if err != nil {
		return nil, nil, err
	}
	req.URL = &url.URL{Scheme: "http", Host: c.Address, Path: path}
	req.Host = c.Host
	req.Header = c.Header
	res, err := c.Through.RoundTrip(req)
	if err != nil {
		return nil, nil, Failure(err)
	}
	defer func() { _ = res.Body.Close() }()
	response, err := io.ReadAll(io.LimitReader(res.Body, c.Limit))
	return res, response, err
}

// Poster returns the function with which package prefill asks the server.
func (c Channel) Poster(ctx context.Context) prefill.Post {
	return func(path string, body []byte) (int, []byte, error) {
		return c.Do(ctx, RenderTimeout, http.MethodPost, path, body)
	}
}

// Get is Do for a short GET.
func (c Channel) Get(ctx context.Context, path string) (int, []byte, error) {
	return c.Do(ctx, DialTimeout, http.MethodGet, path, nil)
}

// Health returns the status of the server's health check: 504 after a timeout, and 502 after any
// other error. It prefers /health_generate, because vLLM's /health is 200 while the engine is
// paused, asleep or stopping. The requests of one failure share a check, for which SGLang generates
// a token.
func (c Channel) Health(ctx context.Context) int {
	shared := c.Checks.DoChan(c.Address+" "+c.Header.Get(protocol.HeaderGroup), func() (any, error) {
		return c.checkHealth(context.WithoutCancel(ctx)), nil // it has a timeout
	})
	select {
	case result := <-shared:
		status, _ := result.Val.(int)
		return status
	case <-ctx.Done(): // a request whose client has left must not keep its slot
		return http.StatusGatewayTimeout
	}
}

// IsHealthCheck reports whether Channel.Health asks other gates for a path.
func IsHealthCheck(path string) bool { return path == engineHealthPath || path == healthPath }

// checkHealth is Health without sharing.
func (c Channel) checkHealth(ctx context.Context) int {
	c.Header = c.Header.Clone()
	c.Header.Set(protocol.HeaderCheck, "1")
	status, _, err := c.Get(ctx, cmp.Or(c.HealthPath, engineHealthPath))
	isConclusive := status == http.StatusOK || status == http.StatusServiceUnavailable
	if err == nil && !isConclusive && c.HealthPath == "" {
		status, _, err = c.Get(ctx, healthPath)
	}
	switch {
	case errors.Is(err, context.DeadlineExceeded):
		return http.StatusGatewayTimeout
	case err != nil:
		return http.StatusBadGateway
	}
	return status
}
