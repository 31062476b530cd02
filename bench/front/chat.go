// SPDX-License-Identifier: Apache-2.0

package front

import (
	"bytes"
	"cmp"
	"fmt"
	"io"
	"net/http"
	"net/http/httputil"
	"net/url"
	"strings"
	"sync"
	"time"

	"github.com/hastate/hastate/bench/routers"
	fake "github.com/hastate/hastate/examples/fakeengine/engine"
	"github.com/hastate/hastate/internal/base/retry"
)

const (
	chatPath = "/v1/chat/completions"
	// chatMarker tells the benchmark's requests from health checks and probes. lastWord ends their response.
	chatMarker, lastWord = "You are a benchmark.", "finally"
)

// Chat is a streamed chat request of about 200 bytes.
func (f *Front) Chat() Request { return f.chat("", "") }

// Agent is a streamed chat request of about 100 kB, like a coding agent's: 20 tools, and 30 calls that returned source code.
func (f *Front) Agent() Request {
	var tools, turns []string
	for i := range 20 {
		tools = append(tools, fmt.Sprintf(`{"type":"function","function":{"name":"tool%d","description":%q,`+
			`"parameters":{"type":"object","properties":{"path":{"type":"string"},"limit":{"type":"integer"}},"required":["path"]}}}`,
			i, strings.Repeat("Reads a file from the workspace, and returns its lines.\n", 24)))
	}
	for i := range 30 {
		turns = append(turns, fmt.Sprintf(`,{"role":"assistant","content":"I will read it.","tool_calls":[{"id":"call%d","type":"function",`+
			`"function":{"name":"tool0","arguments":"{\"path\":\"main.go\"}"}}]},{"role":"tool","tool_call_id":"call%[1]d","content":%q}`,
			i, strings.Repeat("\tif err := open(name); err != nil {\n\t\treturn fmt.Errorf(\"open the file: %w\", err)\n\t}\n", 22)))
	}
	return f.chat(strings.Join(turns, ""), `,"tools":[`+strings.Join(tools, ",")+`]`)
}

// TokensEach is how many tokens a Paced response has, at tokenRate per second.
const TokensEach, tokenRate, pacedField = 90, 30, `,"user":"paced"`

// Paced is Chat with a response at a real model's pace.
func (f *Front) Paced() Request { return f.chat("", pacedField) }

// pace sends all tokens of a Paced response but the last two. As in a real engine, one step serves all streams.
func pace(w http.ResponseWriter, r *http.Request, head string) {
	const step = time.Second / tokenRate
	for i := range TokensEach - 2 {
		if retry.Sleep(r.Context(), time.Until(time.Now().Truncate(step).Add(step))) != nil {
			return
		}
		fmt.Fprintf(w, `%s[{"index":0,"delta":{"content":" word%d"},"logprobs":null,"finish_reason":null}]}`+"\n\n", head, i)
		_ = http.NewResponseController(w).Flush() // the client notices a failure
	}
}

func (f *Front) chat(turns, fields string) Request {
	body := fmt.Appendf(nil, `{"model":%q,"messages":[{"role":"system","content":%q},{"role":"user","content":"Fix the failing test."}%s]%s,`+
		`"stream":true,"stream_options":{"include_usage":true}}`, fake.DefaultModel, chatMarker, turns, fields)
	q := newRequest(http.MethodPost, chatPath, body, 0)
	q.bytes, q.word = bytes.Replace(q.bytes, []byte("Host: bench.example\r\n"), []byte("Host: localhost\r\nAuthorization: Bearer "+cmp.Or(f.key, routers.Key)+"\r\n"), 1), []byte(lastWord)
	return q
}

// chatEngine responds to the benchmark's chat requests at once. An imitated vLLM gets all other requests, so
// that routers and gates check and treat the engine as they would a real one.
func chatEngine() http.HandlerFunc {
	vllm := sync.OnceValues(func() (http.Handler, error) {
		e := fake.New(fake.Config{Dialect: "vllm", Slots: 64})
		if err := e.Start(); err != nil {
			return nil, err
		}
		target, err := url.Parse(e.URL())
		return httputil.NewSingleHostReverseProxy(target), err
	})
	const head = `data: {"id":"chatcmpl-7f3a","object":"chat.completion.chunk","created":1,"model":"` + fake.DefaultModel + `","choices":`
	events := []string{
		head + `[{"index":0,"delta":{"role":"assistant","content":"Done, "},"finish_reason":null}]}` + "\n\n",
		head + `[{"index":0,"delta":{"content":"` + lastWord + `"},"finish_reason":"stop"}]}` + "\n\n",
		head + `[],"usage":{"prompt_tokens":9,"completion_tokens":2,"total_tokens":11}}` + "\n\ndata: [DONE]\n\n",
	}
	return func(w http.ResponseWriter, r *http.Request) {
		body := bytes.NewBuffer(make([]byte, 0, r.ContentLength+bytes.MinRead+1))
		other, err := vllm()
		if err == nil {
			_, err = body.ReadFrom(r.Body)
		}
		if err != nil {
			http.Error(w, err.Error(), http.StatusInternalServerError)
			return
		} else if r.URL.Path != chatPath || !bytes.Contains(body.Bytes(), []byte(chatMarker)) {
			r.Body = io.NopCloser(body)
			other.ServeHTTP(w, r)
			return
		}
		w.Header().Set("Content-Type", "text/event-stream")
		for i, event := range events {
			fmt.Fprint(w, event)
			_ = http.NewResponseController(w).Flush() // the client notices a failure
			if i == 0 && r.ContentLength < 1<<10 && bytes.Contains(body.Bytes(), []byte(pacedField)) {
				pace(w, r, head)
			}
		}
	}
}
