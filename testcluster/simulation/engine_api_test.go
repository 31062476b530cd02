// SPDX-License-Identifier: Apache-2.0

package simulation

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"
)

// engineRequest has the fields of vLLM's API that clients and gates use.
type engineRequest struct {
	Model     string
	Messages  []struct{ Role, Content string }
	Input     string
	Prompt    json.RawMessage
	Tokens    []int
	Stream    bool
	MaxTokens int  `json:"max_tokens"`
	Continues bool `json:"continue_final_message"`
	Options   struct {
		Usage bool `json:"include_usage"`
	} `json:"stream_options"`
}

// text is the request's prompt, with the chat template applied.
func (q *engineRequest) text() (text string) {
	var ids []int
	if json.Unmarshal(q.Prompt, &text) == nil {
		return text
	}
	if json.Unmarshal(q.Prompt, &ids) == nil {
		return detokenize(ids)
	}
	for _, m := range q.Messages {
		text += "<" + m.Role + ">" + m.Content + "<end>"
	}
	if q.Continues {
		return strings.TrimSuffix(text, "<end>")
	}
	return q.Input + text + "<assistant>"
}

// vocabulary numbers the tokens in the order of their first use.
var vocabulary struct {
	sync.Mutex
	tokens []string
}

var token = regexp.MustCompile(`(?s)<\w+>| ?\w+|.`)

func tokenize(text string) []int {
	vocabulary.Lock()
	defer vocabulary.Unlock()
	ids := []int{}
	for _, t := range token.FindAllString(text, -1) {
		id := slices.Index(vocabulary.tokens, t)
		if id < 0 {
			id, vocabulary.tokens = len(vocabulary.tokens), append(vocabulary.tokens, t)
		}
		ids = append(ids, id)
	}
	return ids
}

func detokenize(ids []int) (text string) {
	vocabulary.Lock()
	defer vocabulary.Unlock()
	for _, id := range ids {
		text += vocabulary.tokens[id]
	}
	return text
}

// words is the part of every answer from one token to another.
func words(from, to int) string {
	var text strings.Builder
	for i := from; i < to; i++ {
		fmt.Fprintf(&text, " w%d", i)
	}
	return text.String()
}

func (e *engine) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	var q engineRequest
	body, _ := io.ReadAll(r.Body)
	_ = json.Unmarshal(body, &q)
	w.Header().Set("Content-Type", "application/json")
	if strings.HasSuffix(r.URL.Path, "tokenize") {
		e.change(func() { e.asked = time.Now() })
	}
	switch r.URL.Path {
	case "/health":
	case "/metrics":
		g, _ := e.read()
		fmt.Fprintf(w, "vllm:num_requests_running{engine=\"0\"} %d\nvllm:num_requests_waiting{engine=\"0\"} %d\n",
			g.running, g.waiting)
	case "/v1/models":
		fmt.Fprintf(w, `{"data":[{"id":%q,"max_model_len":100000},{"id":"a"},{"id":"b"}]}`, baseModel)
	case "/tokenize":
		ids := tokenize(q.text())
		_ = json.NewEncoder(w).Encode(map[string]any{"tokens": ids, "count": len(ids), "max_model_len": 100000})
	case "/detokenize":
		_ = json.NewEncoder(w).Encode(map[string]any{"prompt": detokenize(q.Tokens)})
	case "/v1/chat/completions", "/v1/completions", "/v1/embeddings":
		e.generate(w, r, &q)
	default:
		w.WriteHeader(http.StatusNotFound)
	}
}

func (e *engine) generate(w http.ResponseWriter, r *http.Request, q *engineRequest) {
	prompt, id := q.text(), 0
	_, rest, _ := strings.Cut(prompt, "job ")
	// Gates ask for one token to warm or check a server.
	if _, err := fmt.Sscanf(rest, "%d", &id); err != nil || q.MaxTokens == 1 {
		fmt.Fprint(w, `{"choices":[{"index":0,"message":{"role":"assistant","content":"a"},"finish_reason":"length"}]}`)
		return
	}
	first, last := strings.Count(rest, " w"), e.run.jobs[id].tokens
	progress, abort := e.submit(id, max(1, last-first)) // the end of an answer takes a step
	defer abort()
	event := func(text, finish string) {
		choice := `"delta":{"content":%q}`
		if q.Prompt != nil {
			choice = `"text":%q`
		}
		fmt.Fprintf(w, `data: {"id":"c","model":%q,"choices":[{"index":0,`+choice+`,"finish_reason":%s}]}`+"\n\n",
			q.Model, text, finish)
	}
	if q.Stream {
		w.Header().Set("Content-Type", "text/event-stream")
	}
	for i := first; i < max(last, first+1); i++ {
		if q.Stream {
			_ = http.NewResponseController(w).Flush()
		}
		select {
		case <-progress:
		case <-r.Context().Done():
			panic(http.ErrAbortHandler)
		}
		if q.Stream && i < last {
			event(words(i, i+1), "null")
		}
	}
	usage := fmt.Sprintf(`"usage":{"prompt_tokens":%d,"completion_tokens":%d,"total_tokens":%d}`,
		6+first, last-first, 6+last)
	if !q.Stream {
		fmt.Fprintf(
			w,
			`{"id":"c","choices":[{"index":0,"message":{"role":"assistant","content":%q},"finish_reason":"stop"}],%s}`,
			words(first, last), usage,
		)
		return
	}
	event("", `"stop"`)
	if q.Options.Usage {
		fmt.Fprintf(w, `data: {"id":"c","choices":[],%s}`+"\n\n", usage)
	}
	fmt.Fprint(w, "data: [DONE]\n\n")
}
