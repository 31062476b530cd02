// SPDX-License-Identifier: Apache-2.0

package dialect

import (
	"strings"

	"github.com/tidwall/gjson"

	"github.com/hastate/hastate/internal/engine/prefill"
	"github.com/hastate/hastate/internal/gate/jsonscan"
)

// finalMessage is an assistant message with which the client has ended its request. Depending on
// the server, that is the start of the response, or a finished turn.
type finalMessage struct {
	exists bool
	text   string
	// continued is set by continue_final_message.
	continued bool
	// incomplete is set by the status of a Responses item.
	incomplete bool
}

// checkConversation requires a list to which assistant output can be added.
func (r *Request) checkConversation(list gjson.Result) {
	var last gjson.Result
	for _, message := range jsonscan.Members(list.Raw) {
		last = gjson.Parse(message)
	}
	r.replayIf(!list.IsArray(), "the request has no messages")
	r.replayIf(last.Get("type").Str == "reasoning", "the request ends with reasoning")
	f := &r.final
	f.exists = last.Get("role").Str == "assistant"
	if f.exists {
		onlyText := true
		for name, value := range last.ForEach {
			onlyText = onlyText &&
				(value.String() == "" || strings.Contains(" role content type id status ", " "+name.Str+" "))
		}
		for _, part := range last.Get("content").Array() {
			onlyText = onlyText && (!part.IsObject() || strings.HasSuffix(part.Get("type").Str, "text"))
		}
		r.replayIf(!onlyText, "the request ends with an assistant message that has more than text")
		f.text = strings.Join(texts(last.Get("content")), "")
		f.continued = r.values["continue_final_message"].Bool()
		f.incomplete = last.Get("status").Str == "incomplete" || last.Get("status").Str == "in_progress"
	}
	r.replayIf(
		!f.continued &&
			(r.values["continue_final_message"].Bool() || r.values["add_generation_prompt"].Type == gjson.False),
		"the request changes where its prompt ends",
	)
}

// continuesFinal reports whether a server takes the request's final message for the start of the
// response.
func (r *Request) continuesFinal(s prefill.Support) bool {
	f := r.final
	if s.Server == prefill.VLLM || s.Server == prefill.SGLang {
		return f.continued && r.Dialect == Chat || f.incomplete && r.Dialect == Responses && s.Server == prefill.VLLM
	}
	return f.exists && (f.continued && r.Dialect == Chat || !s.StartsNewTurn)
}

// reopened returns a request and output to which a new assistant message can be added. If the
// server continues the final message, that moves from the list to the start of the output.
func (r *Request) reopened(request, list string, p Prefix, s prefill.Support) (string, Prefix) {
	items := gjson.Get(request, list).Array()
	switch last := len(items) - 1; {
	case !r.final.exists || last < 0:
	case r.continuesFinal(s):
		kept := make([]string, last)
		for i := range kept {
			kept[i] = items[i].Raw
		}
		request = replace(request, list, "["+strings.Join(kept, ",")+"]")
		p.Text = r.final.text + p.Text
	case s.Server == prefill.SGLang && items[last].Get("content").Type == gjson.String:
		request = replace(request, list+"."+encode(last)+".role", `"user"`) // as SGLang does with a final message
	}
	return request, p
}
