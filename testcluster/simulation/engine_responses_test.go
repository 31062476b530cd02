// SPDX-License-Identifier: Apache-2.0

package simulation

import (
	"context"
	"fmt"
	"net/http"

	"github.com/tidwall/gjson"
)

// readResponsesRequest fills in the fields of a chat request from a request of the Responses API.
func (q *engineRequest) readResponsesRequest(body []byte) {
	q.MaxTokens = int(gjson.GetBytes(body, "max_output_tokens").Int())
	for _, item := range gjson.GetBytes(body, "input").Array() {
		content := item.Get("content")
		q.Messages = append(q.Messages, message{item.Get("role").Str, content.Str + content.Get("0.text").Str})
		q.Continues = item.Get("status").Str == "incomplete"
	}
}

// outputItem is the message in a response of the Responses API.
func outputItem(text string) string {
	return fmt.Sprintf(`{"id":"m","type":"message","role":"assistant","status":"completed",`+
		`"content":[{"type":"output_text","text":%q}]}`, text)
}

// completed is a whole response of the Responses API.
func (r *response) completed() string {
	item := outputItem(r.text(r.first, r.end))
	return fmt.Sprintf(`{"id":"r","object":"response","status":"completed","output":[%s],`+
		`"usage":{"input_tokens":%d,"output_tokens":%d}}`, item, r.promptTokens(), r.steps())
}

// streamResponses streams in the Responses API. As in vLLM, the front end sends the first two
// events without the engine.
func (r *response) streamResponses(ctx context.Context) {
	r.Header().Set("Content-Type", "text/event-stream")
	number := 0
	event := func(kind, format string, args ...any) {
		fmt.Fprintf(r, "event: response.%s\ndata: {\"type\":\"response.%s\",\"sequence_number\":%d,%s}\n\n",
			kind, kind, number, fmt.Sprintf(format, args...))
		number++
	}
	const (
		started = `"response":{"id":"r","object":"response","status":"in_progress","output":[]}`
		part    = `"item_id":"m","output_index":0,"content_index":0,`
	)
	event("created", started)
	event("in_progress", started)

	for i := r.first; i < r.first+r.steps(); i++ {
		_ = http.NewResponseController(r.ResponseWriter).Flush()
		await(ctx, r.sequence.progress)
		r.engine.awaitFrontEnd(ctx)
		if i == r.first {
			event("output_item.added", `"output_index":0,"item":{"id":"m","type":"message","role":"assistant"}`)
			event("content_part.added", part+`"part":{"type":"output_text","text":""}`)
		}
		if i < r.end {
			r.noteOutput()
			event("output_text.delta", part+`"delta":%q`, r.text(i, i+1))
		}
	}

	text := r.text(r.first, r.end)
	event("output_text.done", part+`"text":%q`, text)
	event("content_part.done", part+`"part":{"type":"output_text","text":%q}`, text)
	event("output_item.done", `"output_index":0,"item":%s`, outputItem(text))
	event("completed", `"response":%s`, r.completed())
}
