// SPDX-License-Identifier: Apache-2.0

package front

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"slices"
	"sync"
	"time"

	"github.com/hastate/hastate/internal/base/retry"
)

// CachingEngineVerb runs CachingEngineMain.
const CachingEngineVerb = "caching-engine"

const (
	engineSlots, cachedConversations = 16, 32
	// prefillPerByte is 10,000 tokens of 3 bytes per second.
	prefillPerByte, eventInterval = time.Second / 30_000, 60 * time.Millisecond
)

// Message is one message of a chat.
type Message struct {
	Role    string `json:"role"`
	Content string `json:"content"`
}

// cachingEngine imitates a llama-server with limited slots and a prefix cache. It sleeps instead of computing.
type cachingEngine struct {
	slots chan struct{}
	// mu guards cache, which has the least recently used conversation first.
	mu    sync.Mutex
	cache [][]Message
}

// CachingEngineMain serves until it is killed. The arguments are an address and a model name.
func CachingEngineMain(args []string) int {
	if len(args) != 2 {
		fmt.Fprintln(os.Stderr, "usage:", CachingEngineVerb, "ADDRESS MODEL")
		return 2
	}
	mux, models := http.NewServeMux(), fmt.Sprintf(`{"data":[{"id":%q,"owned_by":"llamacpp"}]}`, args[1])
	for path, body := range map[string]string{
		"/health": `{"status":"ok"}`, "/models": models, "/v1/models": models, "/props": fmt.Sprintf(`{"total_slots":%d}`, engineSlots),
		"/v1/completions": `{"choices":[{"text":"a","finish_reason":"length"}]}`,
	} {
		mux.HandleFunc(path, func(w http.ResponseWriter, _ *http.Request) { _, _ = io.WriteString(w, body) })
	}
	mux.Handle("/v1/chat/completions", &cachingEngine{slots: make(chan struct{}, engineSlots)})
	fmt.Fprintln(os.Stderr, (&http.Server{Addr: args[0], Handler: mux, ReadHeaderTimeout: time.Minute}).ListenAndServe())
	return 1
}

// remember caches a prompt, and returns how many of its bytes were cached before and how many not.
func (e *cachingEngine) remember(prompt []Message) (cached, missing int) {
	e.mu.Lock()
	defer e.mu.Unlock()
	longest := 0
	e.cache = slices.DeleteFunc(e.cache, func(old []Message) bool {
		n := 0
		for n < min(len(old), len(prompt)) && old[n] == prompt[n] {
			n++
		}
		longest = max(longest, n)
		return n == len(old)
	})
	e.cache = append(e.cache[max(0, len(e.cache)+1-cachedConversations):], prompt)
	for i, m := range prompt {
		if i < longest {
			cached += len(m.Content)
		} else {
			missing += len(m.Content)
		}
	}
	return cached, missing
}

func (e *cachingEngine) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	var request struct {
		Messages  []Message `json:"messages"`
		MaxTokens int       `json:"max_tokens"`
	}
	if err := json.NewDecoder(r.Body).Decode(&request); err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}
	e.slots <- struct{}{}
	release := sync.OnceFunc(func() { <-e.slots })
	defer release()
	cached, missing := e.remember(request.Messages)
	w.Header().Set("Content-Type", "text/event-stream")
	pause := time.Duration(missing) * prefillPerByte
	for range request.MaxTokens {
		if retry.Sleep(r.Context(), pause) != nil {
			return
		}
		pause = eventInterval
		fmt.Fprint(w, `data: {"choices":[{"index":0,"delta":{"content":" ka"}}]}`+"\n\n")
		_ = http.NewResponseController(w).Flush() // the context ends if the client has left
	}
	release()
	fmt.Fprintf(w, `data: {"choices":[{"index":0,"delta":{},"finish_reason":"length"}],"timings":{"cache_n":%d,"prompt_n":%d}}`+"\n\ndata: [DONE]\n\n", cached, missing)
}
