// SPDX-License-Identifier: Apache-2.0

package main

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"io"
	"net/http"
	"time"

	"github.com/tidwall/gjson"

	"github.com/hastate/hastate/internal/base/input"
	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/engine/preset"
)

const (
	probeInterval = 20 * time.Millisecond
	probeTimeout  = 5 * time.Second
	// probeGrace is how long the probe may keep failing after the drill has ended.
	probeGrace = 10 * time.Second
)

// probeResult is what a client saw during a drill.
type probeResult struct {
	Requests int `json:"requests"`
	Failed   int `json:"failed"`
	// Stream is nil unless the requests were streamed completions.
	Stream *streamResult `json:"stream,omitempty"`
	// gap is the longest time without a successful response, or without output of a stream.
	gap time.Duration
	// err is the error of the last request.
	err error
}

// prober sends the requests of --probe.
type prober struct {
	client *http.Client
	key    *preset.Key
	url    string
	model  string
}

// newProber returns a prober that trusts the system's CAs and hactl's.
func (a *app) newProber(o drillOptions) (*prober, error) {
	key, err := preset.OpenKey(o.keyFile)
	if err != nil {
		return nil, usageError{err}
	}
	t, err := a.resolveTarget()
	if err != nil {
		return nil, err
	}
	roots, err := x509.SystemCertPool()
	if err != nil {
		roots = x509.NewCertPool()
	}
	if t.TLSCA != "" {
		pem, err := input.ReadPEM(t.TLSCA)
		if err != nil {
			return nil, fmt.Errorf("read CA file: %w", err)
		}
		roots.AppendCertsFromPEM(pem)
	}
	transport := &http.Transport{
		Proxy:             http.ProxyFromEnvironment,
		ForceAttemptHTTP2: true,
		TLSClientConfig:   &tls.Config{RootCAs: roots},
	}
	if t.SSH {
		transport.DialContext = dialNearFleet(t.Endpoints)
	}
	return &prober{client: &http.Client{Transport: transport}, key: key, url: o.probe, model: o.model}, nil
}

// start checks that the probe works, and then runs it until ctx ends or stop is called.
func (p *prober) start(ctx context.Context, primary string) (stop func() probeResult, err error) {
	if streamBase(p.url) != "" {
		return p.startStreams(ctx, primary)
	}
	if err := p.get(ctx); err != nil {
		return nil, err
	}
	return startProbe(ctx, p.get), nil
}

// send returns a 2xx response or an error.
func (p *prober) send(ctx context.Context, method, url string, body []byte) (*http.Response, error) {
	req, err := http.NewRequestWithContext(ctx, method, url, bytes.NewReader(body))
	if err != nil {
		return nil, err
	}
	if body != nil {
		req.Header.Set("Content-Type", "application/json")
	}
	if key := p.key.Header(); key != "" {
		req.Header.Set(p.key.HeaderName(), key)
	}
	resp, err := p.client.Do(req)
	if err != nil || resp.StatusCode/100 == 2 {
		return resp, err
	}
	defer func() { _ = resp.Body.Close() }()
	text, _ := io.ReadAll(io.LimitReader(resp.Body, 4096))
	if message := gjson.GetBytes(text, "error.message").String(); message != "" {
		return nil, fmt.Errorf("HTTP status %s: %.300s", resp.Status, message)
	}
	return nil, fmt.Errorf("HTTP status %s", resp.Status)
}

// get sends a GET request, and returns nil for a complete 2xx response.
func (p *prober) get(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	resp, err := p.send(ctx, http.MethodGet, p.url, nil)
	if err != nil {
		return err
	}
	defer func() { _ = resp.Body.Close() }()
	_, err = io.Copy(io.Discard, resp.Body)
	return err
}

// startProbe sends one request after another until ctx ends or stop is called. stop waits for a
// successful response, for up to probeGrace.
func startProbe(ctx context.Context, request func(context.Context) error) (stop func() probeResult) {
	ctx, cancel := context.WithCancel(ctx)
	stopping := make(chan struct{})
	done := make(chan probeResult, 1)
	go func() {
		var r probeResult
		lastOK := time.Now()
		last := false
		for {
			select {
			case <-stopping:
				last = true
			default:
			}
			r.err = request(ctx)
			r.Requests++
			r.gap = max(r.gap, time.Since(lastOK))
			if r.err == nil {
				lastOK = time.Now()
			} else {
				r.Failed++
			}
			if last && r.err == nil || retry.Sleep(ctx, probeInterval) != nil {
				done <- r
				return
			}
		}
	}()
	return func() probeResult {
		defer cancel()
		defer time.AfterFunc(probeGrace, cancel).Stop()
		close(stopping)
		return <-done
	}
}
