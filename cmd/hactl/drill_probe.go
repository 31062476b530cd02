// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"time"

	"github.com/hastate/hastate/internal/base/retry"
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
	// gap is the longest time without a successful response.
	gap time.Duration
	// err is the error of the last request.
	err error
}

// probeOnce sends a GET request, and returns nil for a complete 2xx response.
func probeOnce(ctx context.Context, url string) error {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return err
	}
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		return err
	}
	defer func() { _ = resp.Body.Close() }()
	if _, err = io.Copy(io.Discard, resp.Body); err == nil && resp.StatusCode/100 != 2 {
		err = fmt.Errorf("HTTP status %s", resp.Status)
	}
	return err
}

// startProbe sends one request after another until ctx ends or stop is called. stop waits for a
// successful response, for up to probeGrace.
func startProbe(ctx context.Context, request func(context.Context) error) (stop func() probeResult) {
	ctx, cancel := context.WithCancel(ctx)
	stopping, done := make(chan struct{}), make(chan probeResult, 1)
	go func() {
		var r probeResult
		for lastOK, last := time.Now(), false; ; {
			select {
			case <-stopping:
				last = true
			default:
			}
			r.err = request(ctx)
			r.Requests, r.gap = r.Requests+1, max(r.gap, time.Since(lastOK))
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
