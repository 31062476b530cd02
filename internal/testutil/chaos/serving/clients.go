// SPDX-License-Identifier: Apache-2.0

package serving

import (
	"bufio"
	"cmp"
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/tidwall/gjson"

	"github.com/hastate/hastate/examples/fakeengine/engine"
	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/testutil/chaos/record"
)

const (
	userAgent = "hastate-chaos"
	// streamTimeout is longer than a gate holds a request.
	streamTimeout = 45 * time.Second
)

// lengths are the tokens that the clients of each gate request. The longest outlasts a lease.
var lengths = []int{2, 20, 70}

// The kinds of request.
const (
	completion = "completion"
	chat       = "chat"
	toolCall   = "tool call"
	unstreamed = "unstreamed"
)

// StartClients is Start without a key.
func StartClients(ctx context.Context, gates []string, secure *tls.Config) (stop func() []record.Stream) {
	secure = cmp.Or(secure, &tls.Config{}) // always HTTPS
	_, stop = Start(ctx, gates, secure, "")
	return stop
}

// Start streams completions through each gate, without retries. With a key, the gates have the
// "hactl init" settings, and the clients also send tool calls, requests that are not streamed, and
// prompts worth warming. await waits for the requests that are running when it is called. stop also
// ends the clients, and returns all requests that reached a gate. Without TLS, the gates are beside
// the clients and never down, so a refused connection is a failed request too.
func Start(
	ctx context.Context,
	gates []string,
	secure *tls.Config,
	key string,
) (await func(), stop func() []record.Stream) {
	kinds, padding := []string{chat, completion}, ""
	if key != "" {
		kinds, padding = append(kinds, toolCall, unstreamed), strings.Repeat(" Take your time.", 160)
	}
	scheme := "https://"
	if secure == nil {
		scheme = "http://"
	}
	var (
		clients sync.WaitGroup
		stopped atomic.Bool
		mu      sync.Mutex
		streams []record.Stream
		running sync.Map // has a channel for each request, which is closed when it ends
	)
	for g, gate := range gates {
		for i, tokens := range lengths {
			clients.Go(func() {
				client := &http.Client{Timeout: streamTimeout, Transport: &http.Transport{
					TLSClientConfig:   secure.Clone(),
					ForceAttemptHTTP2: i == 1,
					DialContext:       (&net.Dialer{Timeout: time.Second}).DialContext,
				}}
				defer client.CloseIdleConnections()
				for n := 0; retry.Sleep(ctx, 100*time.Millisecond) == nil && !stopped.Load(); n++ {
					s := record.Stream{Gate: gate, Kind: kinds[(n+g)%len(kinds)], Call: clock.Boot{}.Now()}
					// Each is a conversation of its own.
					question := fmt.Sprintf("Tell me story %d-%d-%d.%s", g, i, n, padding)
					if key == "" && i == 0 {
						// All clients have one address, so a primary is blamed only if it fails a
						// request that it has served.
						question = "Tell me a story."
					}
					done := make(chan struct{})
					running.Store(done, nil)
					err := request(ctx, client, &s, scheme, key, question, tokens)
					s.Return = clock.Boot{}.Now()
					running.Delete(done)
					close(done)
					if op := (*net.OpError)(nil); errors.As(err, &op) && op.Op == "dial" && secure != nil {
						continue
					}
					if err != nil {
						s.Error = err.Error()
					}
					mu.Lock()
					streams = append(streams, s)
					mu.Unlock()
				}
			})
		}
	}
	await = func() { awaitRunning(&running) }
	return await, func() []record.Stream {
		stopped.Store(true)
		clients.Wait()
		return streams
	}
}

// awaitRunning waits until the channels that are now the keys of running are closed.
func awaitRunning(running *sync.Map) {
	var pending []chan struct{}
	for done := range running.Range {
		pending = append(pending, done.(chan struct{}))
	}
	for _, done := range pending {
		<-done // within streamTimeout
	}
}

func request(
	ctx context.Context,
	client *http.Client,
	s *record.Stream,
	scheme, key, question string,
	tokens int,
) error {
	path, input, prompt := "/v1/completions", `"prompt":"`+question+`"`, question
	if s.Kind != completion {
		list := `[{"role":"user","content":"` + question + `"}]`
		var messages []engine.Message
		if err := json.Unmarshal([]byte(list), &messages); err != nil {
			return err
		}
		path, input, prompt = "/v1/chat/completions", `"messages":`+list, engine.Chat(messages, false)
	}
	s.Want = engine.Text(engine.DefaultModel, prompt, tokens)
	if s.Kind == toolCall {
		input, s.Want = input+`,"tools":[`+tool+`]`, argumentsPrefix+escape(s.Want)+argumentsSuffix
	} else {
		input += greedy
	}
	body := fmt.Sprintf(`{"model":%q,%s,"stream":%t,"max_tokens":%d}`,
		engine.DefaultModel, input, s.Kind != unstreamed, tokens)
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, scheme+s.Gate+path, strings.NewReader(body))
	if err != nil {
		return err
	}
	req.Header = http.Header{"Content-Type": {"application/json"}, "User-Agent": {userAgent}}
	if key != "" {
		req.Header.Set("Authorization", "Bearer "+key)
	}
	res, err := client.Do(req)
	if err != nil {
		return err
	}
	defer func() { _ = res.Body.Close() }()
	if res.StatusCode != http.StatusOK {
		text, _ := io.ReadAll(io.LimitReader(res.Body, 1024)) // the status is the error
		s.LostTwice = res.StatusCode == http.StatusBadGateway && res.Header.Get("X-Should-Retry") == "false"
		return fmt.Errorf("%s: %s", res.Status, text)
	}
	s.Balanced = res.Header.Get("X-HA-Server") != ""
	if s.Kind == unstreamed {
		whole, err := io.ReadAll(res.Body)
		if err == nil {
			s.Text = gjson.GetBytes(whole, "choices.0.message.content").Str
		}
		return err
	}
	return readEvents(res.Body, s)
}

// readEvents behaves like an SDK: a stream that just ends is no error.
func readEvents(body io.Reader, s *record.Stream) (failure error) {
	lines := bufio.NewScanner(body)
	for lines.Scan() {
		data, ok := strings.CutPrefix(lines.Text(), "data: ")
		if !ok || data == "[DONE]" {
			continue
		}
		var event struct {
			Error   any
			Stamp   string `json:"system_fingerprint"`
			Choices []struct {
				Text  string
				Delta struct {
					Content   string
					ToolCalls []struct{ Function struct{ Arguments string } } `json:"tool_calls"`
				}
			}
		}
		if err := json.Unmarshal([]byte(data), &event); err != nil || event.Error != nil {
			failure = fmt.Errorf("event %s", data)
			s.LostTwice = gjson.Get(data, "error.code").Str == "primary_unavailable" &&
				gjson.Get(data, "error.should_retry").Type == gjson.False
		}
		for _, choice := range event.Choices {
			s.Text += choice.Text + choice.Delta.Content
			for _, call := range choice.Delta.ToolCalls {
				s.Text += call.Function.Arguments
			}
		}
		token := record.Token{Received: clock.Boot{}.Now()}
		if _, err := fmt.Sscan(event.Stamp, &token.Node, &token.Generated); err == nil {
			s.Tokens = append(s.Tokens, token)
		}
	}
	return errors.Join(failure, lines.Err())
}
