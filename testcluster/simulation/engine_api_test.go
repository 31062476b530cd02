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
)

// engineRequest has the fields of vLLM's API that clients and gates use.
type engineRequest struct {
	Model     string
	Messages  []message
	Input     string
	Prompt    json.RawMessage
	Tokens    []int
	Stream    bool
	Priority  int
	MaxTokens int  `json:"max_tokens"`
	Continues bool `json:"continue_final_message"`
	Options   struct {
		Usage bool `json:"include_usage"`
	} `json:"stream_options"`
}

type message struct {
	Role    string
	Content string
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

// vocabulary numbers the tokens in the order of their first use in a run.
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

const (
	chatPath        = "/v1/chat/completions"
	completionsPath = "/v1/completions"
	responsesPath   = "/v1/responses"
	embeddingsPath  = "/v1/embeddings"
	speechPath      = "/v1/audio/transcriptions"
)

// modelPaths has the paths on which each kind of server runs its model.
var modelPaths = map[serverKind][]string{
	vllmServer:   {chatPath, completionsPath, responsesPath, embeddingsPath},
	chatServer:   {chatPath, completionsPath, responsesPath, embeddingsPath},
	serialServer: {embeddingsPath},
	speechServer: {speechPath},
	ownServer:    {embeddingsPath},
}

func (e *engine) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	var q engineRequest
	body, _ := io.ReadAll(r.Body)
	_ = json.Unmarshal(body, &q)
	switch r.URL.Path {
	case speechPath:
		q.Input = string(body)
	case responsesPath:
		q.readResponsesRequest(body)
	}
	w.Header().Set("Content-Type", "application/json")
	kind := e.run.engine.kind
	if last := len(q.Messages) - 1; kind == chatServer && last >= 0 {
		q.Continues = q.Messages[last].Role == "assistant"
	}
	if slices.Contains(modelPaths[kind], r.URL.Path) {
		e.generate(w, r, &q)
		return
	}
	if strings.HasPrefix(r.URL.Path, jobsPath) {
		e.serveJob(w, r)
		return
	}

	if r.Method == http.MethodPost {
		e.run.note(logLine, "%s gets %s", e.name, r.URL.Path)
	}
	e.awaitFrontEnd(r.Context())
	if kind == serialServer {
		e.awaitBacklog(r.Context())
	}
	switch {
	case r.URL.Path == "/v1/models":
		const adapters = `{"id":"a","parent":%[1]q},{"id":"b","parent":%[1]q}`
		fmt.Fprintf(w, `{"data":[{"id":%[1]q,"max_model_len":100000},`+adapters+`]}`, baseModel)
	case kind == chatServer && r.URL.Path == "/api/chat": // gates use it only to render prompts
		_ = json.NewEncoder(w).Encode(map[string]any{"_debug_info": map[string]string{"rendered_template": q.text()}})
	case kind == ownServer && r.URL.Path == "/health":
	case kind == vllmServer:
		e.serveVLLM(w, r.URL.Path, &q)
	default:
		w.WriteHeader(http.StatusNotFound)
	}
}

// jobHeader names a client's job.
const jobHeader = "X-Job"

// serveVLLM serves the paths that only vLLM has.
func (e *engine) serveVLLM(w http.ResponseWriter, path string, q *engineRequest) {
	switch path {
	case "/health":
		if e.isDead() {
			w.WriteHeader(http.StatusServiceUnavailable)
		}
	case "/metrics":
		e.writeMetrics(w)
	case "/tokenize":
		ids := tokenize(q.text())
		_ = json.NewEncoder(w).Encode(map[string]any{"tokens": ids, "count": len(ids), "max_model_len": 100000})
	case "/detokenize":
		_ = json.NewEncoder(w).Encode(map[string]any{"prompt": detokenize(q.Tokens)})
	default:
		w.WriteHeader(http.StatusNotFound)
	}
}

func (e *engine) writeMetrics(w io.Writer) {
	shown, _ := e.read()
	for rank, c := range shown.ranks[:e.run.engine.rankCount()] {
		sample := func(name string, value int) { fmt.Fprintf(w, "vllm:%s{engine=\"%d\"} %d\n", name, rank, value) }
		sample("num_requests_running", c.running)
		sample("num_requests_waiting", c.waiting)
		sample("iteration_tokens_total_count", c.steps)
		sample("prefix_cache_queries_total", c.admitted)
		sample("request_success_total", c.finished)

		// As in a model that keeps a window of each prompt, reading more of one does not change this.
		usage := float64(c.running) / float64(e.run.engine.slots)
		fmt.Fprintf(w, "vllm:kv_cache_usage_perc{engine=\"%d\"} %g\n", rank, usage)
	}
}
