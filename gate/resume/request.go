// SPDX-License-Identifier: Apache-2.0

package resume

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"

	"github.com/tidwall/gjson"

	"github.com/hastate/hastate/gate/internal/jsonscan"
)

const chatPath, textPath = "/chat/completions", "/completions"

// maxStop is the length of the longest stop sequence that splitsStop searches for.
const maxStop = 1 << 10

// Completion reports whether a path is that of a call whose answer Stream can follow. To make such
// an answer twice has no effect but its cost.
//
// Deprecated: The gate does not use Completion. Set a Mode in gate.Settings, and the gate resumes
// streams itself.
func Completion(path string) bool { return strings.HasSuffix(path, textPath) }

// request is what a client has asked.
type request struct {
	body []byte
	chat bool
	// usage: the client wants to know at the end what the answer has cost.
	usage bool
	// once is why no server makes the same response again, or empty.
	once string
	// bound is why no server can continue from the text alone, or empty.
	bound string
}

// read looks at a request. The error is why its answer cannot be followed at all.
func read(mode Mode, path string, body []byte) (request, error) {
	r := request{body: body, chat: strings.HasSuffix(path, chatPath)}
	if !jsonscan.ValidBytes(body) {
		return r, errors.New("the request is not JSON")
	}
	q := gjson.ParseBytes(body)
	if !q.IsObject() {
		return r, errors.New("the request is not a JSON object")
	}
	replayOnly, err := checkFields(q)
	if err != nil {
		return r, err
	}
	prompt := q.Get("prompt")
	if prompt.IsArray() && prompt.Get("#").Int() > 1 && prompt.Get("0").Type != gjson.Number {
		return r, errors.New("the request has multiple prompts: only a single response can be continued")
	}
	temperature := q.Get("temperature")
	seed := q.Get("seed")
	// vLLM, llama.cpp and Ollama pick a random seed for -1, which llama.cpp stores as a uint32.
	seeded := seed.Type == gjson.Number && seed.Num != -1 && seed.Num != math.MaxUint32
	if !seeded && (temperature.Type != gjson.Number || temperature.Num != 0) {
		r.once = "without temperature 0 or a seed, another server would generate a different response"
	}
	r.usage = q.Get("stream_options.include_usage").Bool()
	r.bound = cmp.Or(replayOnly, bound(q, r.chat))
	if mode == Same {
		r.bound = "the route allows only an identical replay"
	}
	return r, r.refusal()
}

// refusal is for an answer that nobody can make again or go on with; nil for others.
func (r request) refusal() error {
	if r.once == "" || r.bound == "" {
		return nil
	}
	return fmt.Errorf("%s, and %s", r.once, r.bound)
}

// bound says why a server cannot go on with a half answer to a request; empty: it can.
func bound(q gjson.Result, chat bool) string {
	format := q.Get("response_format")
	choice := q.Get("tool_choice")
	switch {
	case format.IsObject() && format.Get("type").Str != "text":
		return "response_format constrains the response to a grammar"
	case choice.Type != gjson.Null && choice.Str != "auto" && choice.Str != "none":
		return "tool_choice constrains the response to a grammar"
	case !chat && q.Get("prompt").Type != gjson.String:
		return "the prompt is not a string"
	case !chat && q.Get("max_tokens").Type != gjson.Number:
		return "without max_tokens the remaining length is unknown"
	case chat && !q.Get("messages").IsArray():
		return "the request has no messages"
	case chat && q.Get("messages.@reverse.0.role").Str == "assistant":
		return "the request already continues an assistant message"
	}
	return ""
}

// goOn is the request for the rest of an answer of which there is a text, in so many pieces.
func (r request) goOn(text string, pieces int) ([]byte, error) {
	q := map[string]json.RawMessage{}
	if err := json.Unmarshal(r.body, &q); err != nil {
		return nil, fmt.Errorf("read the request again: %w", err)
	}
	set := func(name string, value any) error {
		raw, err := json.Marshal(value)
		q[name] = raw
		return err
	}
	var err error
	if r.chat {
		var messages []json.RawMessage
		if err = json.Unmarshal(q["messages"], &messages); err == nil {
			var last []byte
			last, err = json.Marshal(map[string]string{"role": "assistant", "content": text})
			err = errors.Join(
				err,
				set("messages", append(messages, last)),
				set("add_generation_prompt", false),
				set("continue_final_message", true),
			)
		}
	} else {
		err = set("prompt", gjson.GetBytes(r.body, "prompt").Str+text)
	}
	for _, name := range limits {
		if n := gjson.GetBytes(r.body, name).Int(); n > 0 { // llama.cpp and Ollama take -1 for no limit
			err = errors.Join(err, set(name, max(n-int64(pieces), 0)))
		}
	}
	if err != nil {
		return nil, fmt.Errorf("build the continuation request: %w", err)
	}
	return json.Marshal(q)
}

// exhausted reports whether that many tokens reach an upper limit. Servers disagree on which limit
// takes precedence, so each one applies.
func (r request) exhausted(tokens int) bool {
	return slices.ContainsFunc(limits, func(name string) bool {
		n := gjson.GetBytes(r.body, name).Int()
		return name != "min_tokens" && n > 0 && n <= int64(tokens)
	})
}

// splitsStop reports whether text ends with the start of a stop sequence. Servers search only their
// own output, so a continuation would run past it. TGI sends such text; the others hold it back.
func (r request) splitsStop(text []byte) bool {
	for _, stop := range gjson.GetBytes(r.body, "stop").Array() {
		if len(stop.Str) > maxStop {
			return true
		}
		for n := min(len(stop.Str), len(text)); n > 0; n-- {
			if string(text[len(text)-n:]) == stop.Str[:n] {
				return true
			}
		}
	}
	return false
}
