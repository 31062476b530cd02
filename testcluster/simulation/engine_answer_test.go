// SPDX-License-Identifier: Apache-2.0

package simulation

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"strings"
)

// response writes the answer to one request that runs the model.
type response struct {
	http.ResponseWriter
	engine   *engine
	path     string
	request  *engineRequest
	sequence *sequence
	// first is the index of the answer's first token, which is not 0 in a continuation.
	first int
	// end is the index after its last token.
	end int
	// garbled is set if each token is an exclamation mark, and each number of a vector 0.
	garbled bool
}

// generate serves a request that runs the model.
func (e *engine) generate(w http.ResponseWriter, r *http.Request, request *engineRequest) {
	ctx := r.Context()
	prompt := request.text()
	q := &sequence{
		model: baseModel, tokens: max(1, request.MaxTokens), priority: request.Priority,
		id:           noJob,
		promptTokens: len(prompt) / bytesPerToken,
	}
	res := &response{ResponseWriter: w, engine: e, path: r.URL.Path, request: request, sequence: q}

	var id int
	_, rest, _ := strings.Cut(prompt, "job ")
	_, err := fmt.Sscanf(rest, "%d", &id)
	switch {
	case err != nil: // a canary
	case request.MaxTokens == 1: // a gate warms the cache or checks a prompt, which costs as much to read
		j := e.run.jobs[id]
		q.model = j.model
		q.prefix = prefixOf(id, j)
		q.blocks = j.blocks
		q.compiles = j.compiles
	default:
		q.id = id
		q.job = e.run.jobs[id]
		q.prefix = prefixOf(id, q.job)
		res.first = strings.Count(rest, " w")
		e.run.change(func() { q.isReplay = e.replaying.Load() && !e.run.results[id].pending })
		e.run.arrived(e, id)
	}
	res.end = q.tokens

	e.receive(q)
	defer e.remove(q)
	e.awaitFrontEnd(ctx)
	if q.parsing > 0 {
		e.blockFrontEnd(q)
		e.awaitFrontEnd(ctx)
	}

	var wrong string
	e.change(func() { wrong = e.defect.kind })
	switch {
	case wrong == refusals:
		w.WriteHeader(http.StatusTooManyRequests)
		fmt.Fprint(w, `{"error":{"message":"the server is busy","code":429}}`)
		return
	case wrong == serverErrors:
		isDead := e.isDead() // the gate must hide that error
		res.record(func(d *delivery) { d.rejected = !isDead })
		w.WriteHeader(http.StatusInternalServerError)
		fmt.Fprint(w, `{"error":{"message":"CUDA error","type":"InternalServerError","code":500}}`)
		return
	case wrong == voidVectors:
		res.record(func(d *delivery) { d.garbled = true })
		res.garbled = true
	case res.path == embeddingsPath: // the other defects concern text
	case wrong == emptyAnswers:
		res.record(func(d *delivery) { d.garbled = true })
		res.end = res.first
	case wrong == repeatedToken:
		res.record(func(d *delivery) { d.garbled = true })
		res.garbled = true
	}

	e.submit(q, res.steps())
	switch {
	case !request.Stream:
		for range res.steps() {
			await(ctx, q.progress)
		}
		e.awaitFrontEnd(ctx)
		res.noteOutput()
		res.writeWhole()
	case res.path == responsesPath:
		res.streamResponses(ctx)
	default:
		res.stream(ctx)
	}
}

// steps returns how many tokens the engine must produce. An empty answer takes one, its end.
func (r *response) steps() int { return max(1, r.end-r.first) }

func (r *response) text(from, to int) string {
	if r.garbled {
		return strings.Repeat("!", to-from)
	}
	return r.sequence.answer(from, to)
}

// record changes what the servers have seen of the request, unless no client has sent it.
func (r *response) record(change func(*delivery)) {
	if run, id := r.engine.run, r.sequence.id; id != noJob {
		run.change(func() { change(&run.results[id].delivery) })
	}
}

func (r *response) noteOutput() {
	var version string
	r.engine.change(func() { version = r.engine.version })
	r.record(func(d *delivery) { d.version = cmp.Or(d.version, version) })
}

// promptTokens is exact only for a gate's own requests, because counting is slow.
func (r *response) promptTokens() int {
	if r.request.MaxTokens > 0 {
		return len(tokenize(r.request.text()))
	}
	return 6 + r.first
}

func (r *response) usage() string {
	prompt := r.promptTokens()
	return fmt.Sprintf(`"usage":{"prompt_tokens":%d,"completion_tokens":%d,"total_tokens":%d}`,
		prompt, r.steps(), prompt+r.steps())
}

func (r *response) writeWhole() {
	text := r.text(r.first, r.end)
	finish := "stop"
	if r.request.MaxTokens > 0 && r.end-r.first == r.request.MaxTokens {
		finish = "length"
	}
	const completion = `{"id":"c","choices":[{"index":0,%s,"finish_reason":%q}],%s}`
	switch r.path {
	case speechPath:
		fmt.Fprintf(r, `{"text":%q}`, text)
	case embeddingsPath: // the text lets the client check the response
		vector := "[0.6,0.8]"
		if r.garbled {
			vector = "[0,0]"
		}
		fmt.Fprintf(r, `{"data":[{"index":0,"embedding":%s,"text":%q}],"usage":{"prompt_tokens":6}}`, vector, text)
	case responsesPath:
		fmt.Fprint(r, r.completed())
	case completionsPath:
		fmt.Fprintf(r, completion, fmt.Sprintf(`"text":%q`, text), finish, r.usage())
	default:
		fmt.Fprintf(r, completion, fmt.Sprintf(`"message":{"role":"assistant","content":%q}`, text), finish, r.usage())
	}
}

func (r *response) stream(ctx context.Context) {
	r.Header().Set("Content-Type", "text/event-stream")
	if r.engine.run.engine.earlyEvent && r.path == chatPath {
		r.writeEvent(`"delta":{"role":"assistant","content":""}`, "null")
	}

	buffered := max(r.first, r.end-r.sequence.toolCall)
	for i := r.first; i < r.first+r.steps(); i++ {
		_ = http.NewResponseController(r.ResponseWriter).Flush()
		if !r.awaitToken(ctx) {
			fmt.Fprint(r, `data: {"error":{"message":"EngineDeadError","code":500}}`+"\n\ndata: [DONE]\n\n")
			return
		}
		r.engine.awaitFrontEnd(ctx)
		if i < buffered {
			r.noteOutput()
			r.writeText(r.text(i, i+1), "null")
		}
	}

	switch rest := r.text(buffered, r.end); {
	case rest != "" && r.path == chatPath:
		const call = `"delta":{"tool_calls":[{"index":0,"id":"t","type":"function",` +
			`"function":{"name":"write","arguments":%q}}]}`
		r.writeEvent(fmt.Sprintf(call, fmt.Sprintf(`{"text":%q}`, rest)), "null")
		r.writeText("", `"tool_calls"`)
	default:
		r.writeText(rest, `"stop"`)
	}
	if r.request.Options.Usage {
		fmt.Fprintf(r, `data: {"id":"c","choices":[],%s}`+"\n\n", r.usage())
	}
	fmt.Fprint(r, "data: [DONE]\n\n")
}

// awaitToken is await for the next token. It reports false if the engine dies first.
func (r *response) awaitToken(ctx context.Context) bool {
	select {
	case <-r.sequence.progress:
		return true
	case <-r.engine.death():
		return false
	case <-ctx.Done():
		panic(http.ErrAbortHandler)
	}
}

func (r *response) writeText(text, finish string) {
	format := `"delta":{"content":%q}`
	if r.path == completionsPath {
		format = `"text":%q`
	}
	r.writeEvent(fmt.Sprintf(format, text), finish)
}

func (r *response) writeEvent(choice, finish string) {
	fmt.Fprintf(r, `data: {"id":"c","model":%q,"choices":[{"index":0,%s,"finish_reason":%s}]}`+"\n\n",
		r.request.Model, choice, finish)
}
