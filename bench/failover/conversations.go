// SPDX-License-Identifier: Apache-2.0

package failover

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/http"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/hastate/hastate/bench/front"
	"github.com/hastate/hastate/internal/base/retry"
)

const (
	responseTokens = 10
	// maxThinkTime bounds the random pause before each turn.
	maxThinkTime, turnTimeout = 200 * time.Millisecond, time.Minute
)

// workload is a number of concurrent conversations that share a system prompt.
type workload struct {
	// client identifies it on a route with client limits.
	client               string
	conversations, turns int
	// These are the tokens of the system prompt, of the first message and of each later one.
	system, first, later int
	// tokens returns the length of a response. If it is nil, that is responseTokens.
	tokens func() int
}

// Served is what the clients of a workload saw.
type Served struct {
	Requests   int     `json:"requests"`
	Failed     int     `json:"failed"`
	FirstError string  `json:"first_error,omitempty"`
	PerSecond  float64 `json:"requests_per_second"`
	// FirstTokenMs is the mean.
	FirstTokenMs        float64 `json:"first_token_ms"`
	LongestFirstTokenMs float64 `json:"longest_first_token_ms"`
	// CachedTurns are the LaterTurns for which the server had 95% of the previous turn's prompt.
	LaterTurns  int `json:"later_turns"`
	CachedTurns int `json:"cached_turns"`
}

type turnResult struct {
	text           string
	firstToken     time.Duration
	cached, prompt int
}

// run sends each turn to the base URL that next returns, while more allows a client's nth request.
func (w workload) run(ctx context.Context, next func() string, more func(n int) bool) (s Served) {
	web := &http.Client{Transport: &http.Transport{MaxIdleConnsPerHost: w.conversations}, Timeout: turnTimeout}
	defer web.CloseIdleConnections()
	system, began := front.Message{Role: "system", Content: randomPrompt(w.system)}, time.Now()
	var mu sync.Mutex
	var clients sync.WaitGroup
	for id := range w.conversations {
		clients.Go(func() {
			var messages []front.Message
			previous := 0
			for n := 0; more(n) && retry.Sleep(ctx, rand.N(maxThinkTime)) == nil; n++ { //nolint:gosec // not a secret
				if n%w.turns == 0 {
					messages, previous = []front.Message{system, {Role: "user", Content: randomPrompt(w.first)}}, 0
				}
				t, err := w.chat(ctx, web, next(), id, messages)
				messages = append(messages, front.Message{Role: "assistant", Content: t.text}, front.Message{Role: "user", Content: randomPrompt(w.later)})
				mu.Lock()
				s.add(t, previous, err)
				mu.Unlock()
				previous = t.prompt
			}
		})
	}
	clients.Wait()
	s.PerSecond = float64(s.Requests-s.Failed) / time.Since(began).Seconds()
	return s
}

func (s *Served) add(t turnResult, previous int, err error) {
	if s.Requests++; err != nil {
		if s.Failed++; s.FirstError == "" {
			s.FirstError = err.Error()
		}
		return
	}
	s.FirstTokenMs += (ms(t.firstToken) - s.FirstTokenMs) / float64(s.Requests-s.Failed)
	s.LongestFirstTokenMs = max(s.LongestFirstTokenMs, ms(t.firstToken))
	if previous > 0 {
		if s.LaterTurns++; t.cached*100 >= previous*95 {
			s.CachedTurns++
		}
	}
}

// chat streams one turn, without retries.
func (w workload) chat(ctx context.Context, web *http.Client, base string, id int, messages []front.Message) (t turnResult, err error) {
	tokens := responseTokens
	if w.tokens != nil {
		tokens = w.tokens()
	}
	body, err := json.Marshal(map[string]any{"messages": messages, "max_tokens": tokens, "stream": true})
	if err != nil {
		return t, err
	}
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, base+"/v1/chat/completions", bytes.NewReader(body))
	if err != nil {
		return t, err
	}
	req.Header = http.Header{"Content-Type": {"application/json"}, "X-Conversation": {strconv.Itoa(id)}, "X-Client": {w.client}}
	began := time.Now()
	res, err := web.Do(req)
	if err != nil {
		return t, err
	}
	defer func() { _ = res.Body.Close() }()
	lines, last := bufio.NewScanner(res.Body), ""
	for lines.Scan() {
		if lines.Text() == "" {
			continue
		}
		var chunk struct {
			Choices []struct{ Delta front.Message }
			Timings struct {
				Cached  int `json:"cache_n"`
				Missing int `json:"prompt_n"`
			}
		}
		if last = strings.TrimPrefix(lines.Text(), "data: "); json.Unmarshal([]byte(last), &chunk) != nil || len(chunk.Choices) == 0 {
			continue
		}
		if t.text == "" {
			t.firstToken = time.Since(began)
		}
		t.text += chunk.Choices[0].Delta.Content
		t.cached, t.prompt = chunk.Timings.Cached, chunk.Timings.Cached+chunk.Timings.Missing
	}
	if last != "[DONE]" || t.text == "" {
		err = fmt.Errorf("%s: the response ends with %q", res.Status, last)
	}
	return t, errors.Join(err, lines.Err())
}
