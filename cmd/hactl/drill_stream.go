// SPDX-License-Identifier: Apache-2.0

package main

import (
	"bufio"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"regexp"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/tidwall/gjson"

	"github.com/hastate/hastate/internal/base/retry"
)

const (
	streamTokens = 256
	// streamIdleTimeout is well above the time for which a gate holds a request by default.
	streamIdleTimeout = 2 * time.Minute
	// streamPrompts is how many prompts are tried to find one that a balancing gate sends to the
	// primary.
	streamPrompts = 64
	maxProbeBytes = 16 << 20
)

var completionURL = regexp.MustCompile(`^([^?]*?)(/chat)?/completions/?(\?.*)?$`)

// streamBase returns the API's base URL if url is a completion endpoint, and otherwise "".
func streamBase(url string) string {
	if m := completionURL.FindStringSubmatch(url); m != nil {
		return m[1]
	}
	return ""
}

// streamResult says how streamed completions fared in a drill.
type streamResult struct {
	Survived bool `json:"survived"`
	// Error is why the first failed stream failed.
	Error string `json:"error,omitempty"`
}

// startStreams sends one completion after another to the server on the node primary. It returns
// once the first has output, so that the fault hits a running stream. stop waits for the last one
// to end.
func (p *prober) startStreams(ctx context.Context, primary string) (stop func() probeResult, err error) {
	if p.model == "" {
		p.model, err = p.firstModel(ctx)
		if err != nil {
			return nil, fmt.Errorf("list the models, since --probe-model is not set: %w", err)
		}
	}
	prompt, err := p.promptFor(ctx, primary)
	if err != nil {
		return nil, err
	}
	var stopping atomic.Bool
	running := make(chan struct{})
	done := make(chan probeResult, 1)
	go func() {
		r := probeResult{Stream: &streamResult{Survived: true}}
		var lastOutput time.Time
		begin := sync.OnceFunc(func() {
			lastOutput = time.Now()
			close(running)
		})
		for last := false; !last; last = stopping.Load() || ctx.Err() != nil {
			r.Requests++
			_, r.err = p.stream(ctx, prompt, streamTokens, func() {
				begin()
				r.gap = max(r.gap, time.Since(lastOutput))
				lastOutput = time.Now()
			})
			if lastOutput.IsZero() {
				break
			}
			if r.err != nil {
				r.Failed++
				r.gap = max(r.gap, time.Since(lastOutput))
				r.Stream = &streamResult{Error: cmp.Or(r.Stream.Error, r.err.Error())}
				_ = retry.Sleep(ctx, probeInterval)
			}
		}
		done <- r
	}()
	select {
	case <-running:
		return func() probeResult {
			stopping.Store(true)
			return <-done
		}, nil
	case r := <-done:
		return nil, cmp.Or(r.err, ctx.Err())
	}
}

func (p *prober) firstModel(ctx context.Context) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	resp, err := p.send(ctx, http.MethodGet, streamBase(p.url)+"/models", nil)
	if err != nil {
		return "", err
	}
	defer func() { _ = resp.Body.Close() }()
	body, err := io.ReadAll(io.LimitReader(resp.Body, maxProbeBytes))
	if model := gjson.GetBytes(body, "data.0.id").String(); model != "" {
		return model, nil
	}
	return "", cmp.Or(err, errors.New("the server lists none"))
}

// promptFor finds a prompt that the gate routes to the node primary. A stream on another server
// would prove nothing.
func (p *prober) promptFor(ctx context.Context, primary string) (string, error) {
	for i := range streamPrompts {
		prompt := fmt.Sprintf("Write a story of 1,000 words about lighthouse number %d.", i+1)
		if server, err := p.stream(ctx, prompt, 1, func() {}); err != nil || server == "" || server == primary {
			return prompt, err
		}
	}
	return "", fmt.Errorf("the gate balanced none of %d requests to the primary %s, "+
		"so the fault would hit no stream: switch over to the server that gets them",
		streamPrompts, primary)
}

// stream requests one completion and calls onOutput for each chunk. It fails unless the response is
// complete. server is the node that a balancing gate chose, or "".
func (p *prober) stream(ctx context.Context, prompt string, tokens int, onOutput func()) (server string, err error) {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	idle := time.AfterFunc(streamIdleTimeout, func() { cancel(fmt.Errorf("no data for %v", streamIdleTimeout)) })
	defer idle.Stop()
	request := map[string]any{"model": p.model, "stream": true, "max_tokens": tokens}
	if strings.Contains(p.url, "/chat/completions") {
		request["messages"] = []map[string]string{{"role": "user", "content": prompt}}
	} else {
		request["prompt"] = prompt
	}
	body, err := json.Marshal(request)
	if err != nil {
		return "", err
	}
	resp, err := p.send(ctx, http.MethodPost, p.url, body)
	if err != nil {
		return "", err
	}
	defer func() { _ = resp.Body.Close() }()
	incomplete := errors.New("the response ended without a streamed finish_reason")
	lines := bufio.NewScanner(io.LimitReader(resp.Body, maxProbeBytes))
	lines.Buffer(nil, maxProbeBytes)
	for lines.Scan() {
		idle.Reset(streamIdleTimeout)
		data, ok := strings.CutPrefix(lines.Text(), "data:")
		if !ok {
			continue
		}
		if failure := gjson.Get(data, "error"); failure.Type != gjson.Null {
			return "", fmt.Errorf("error event: %.300s", cmp.Or(failure.Get("message").String(), failure.String()))
		}
		if choice := gjson.Get(data, "choices.0"); choice.Exists() {
			onOutput()
			if choice.Get("finish_reason").String() != "" {
				incomplete = nil
			}
		}
	}
	return resp.Header.Get("X-HA-Server"), cmp.Or(context.Cause(ctx), lines.Err(), incomplete)
}
