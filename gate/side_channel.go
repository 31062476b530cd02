// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net/http"
	"net/url"
	"time"

	"golang.org/x/sync/singleflight"

	"github.com/hastate/hastate/gate/internal/reqinfo"
	"github.com/hastate/hastate/gate/internal/warm"
	"github.com/hastate/hastate/internal/servers/prefill"
)

// renderTimeout allows for Ollama, which loads the model to render a prompt.
const renderTimeout = 30 * time.Second

// metricsTimeout bounds how long the check for an abort delays a response.
const metricsTimeout = 5 * time.Second

// sideChannel sends the gate's own requests to the server of an attempt, with the client's
// credentials. Another gate forwards them like any request.
type sideChannel struct {
	through       http.RoundTripper
	address, host string
	header        http.Header
	limit         int64
	// checks merges concurrent health checks.
	checks *singleflight.Group
}

// sideChannel takes the request of an attempt at t.
func (g *Gate) sideChannel(t target, req *http.Request) sideChannel {
	c := sideChannel{through: g.peers.http1, address: req.URL.Host, host: req.Host, header: warm.CleanHeader(req.Header), limit: g.cfg.Limits.KeptBody, checks: &g.healthChecks}
	if t.local != nil {
		c.through = g.instances.http1
	}
	c.header.Del(headerWarm)
	c.header.Del(headerBalance)
	c.header.Del(headerRequest)
	c.header.Del(headerPrefilled)
	for _, name := range reqinfo.EncodingHeaders {
		c.header.Del(name)
	}
	c.header.Set("Content-Type", "application/json")
	return c
}

// roundTrip sends the request of an attempt. It makes the local server's aborts explicit.
func (t target) roundTrip(g *Gate, through http.RoundTripper, req *http.Request) (*http.Response, error) {
	if t.local == nil {
		return through.RoundTrip(req)
	}
	return t.local.aborts.RoundTrip(through, req, func(ctx context.Context, path string) (int, []byte, error) {
		return g.sideChannel(t, req).do(ctx, metricsTimeout, http.MethodGet, path, nil)
	})
}

func (c sideChannel) do(ctx context.Context, timeout time.Duration, method, path string, body []byte) (int, []byte, error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, method, "", bytes.NewReader(body))
	if err != nil {
		return 0, nil, err
	}
	req.URL, req.Host, req.Header = &url.URL{Scheme: "http", Host: c.address, Path: path}, c.host, c.header
	res, err := c.through.RoundTrip(req)
	if err != nil {
		return 0, nil, failed(err)
	}
	defer func() { _ = res.Body.Close() }()
	if res.Header.Get(headerOutcome) != "" {
		return 0, nil, errors.New(res.Header.Get(headerReason))
	}
	response, err := io.ReadAll(io.LimitReader(res.Body, c.limit))
	return res.StatusCode, response, err
}

func (c sideChannel) poster(ctx context.Context) prefill.Post {
	return func(path string, body []byte) (int, []byte, error) {
		return c.do(ctx, renderTimeout, http.MethodPost, path, body)
	}
}

func (c sideChannel) get(ctx context.Context, path string) (int, []byte, error) {
	return c.do(ctx, dialTimeout, http.MethodGet, path, nil)
}

// health returns the status of the server's health check, or 502 if there is no response. It prefers
// /health_generate, because vLLM's /health is 200 while the engine is paused, asleep or stopping.
// The requests of one failure share a check, for which SGLang generates a token.
func (c sideChannel) health(ctx context.Context) int {
	shared, _, _ := c.checks.Do(c.address+" "+c.header.Get(headerGroup), func() (any, error) {
		return c.checkHealth(context.WithoutCancel(ctx)), nil // it has a timeout
	})
	status, _ := shared.(int)
	return status
}

func (c sideChannel) checkHealth(ctx context.Context) int {
	status, _, err := c.get(ctx, "/health_generate")
	if err == nil && status != http.StatusOK && status != http.StatusServiceUnavailable {
		status, _, err = c.get(ctx, "/health")
	}
	if err != nil {
		return http.StatusBadGateway
	}
	return status
}
