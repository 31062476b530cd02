// SPDX-License-Identifier: Apache-2.0

package dialect

import (
	"net/http"
	"strconv"

	"github.com/tidwall/gjson"

	"github.com/hastate/hastate/internal/engine/prefill"
)

// LlamaCpp is llama.cpp's own completion API. It has no template, so it needs no probe.
var LlamaCpp = &Dialect{
	suffix: "/completion",
	Input:  []string{"prompt"},
	Limit:  "max_tokens",
	fields: commonFields.with(continuable, "return_tokens"),
	ErrorEvent: func(text string, _ []byte) []byte {
		return []byte(dataEvent(encode(object{"error": text, "code": http.StatusBadGateway})))
	},
	NewWriter: func(*Request) Writer {
		return &chunkWriter{
			usage: usagePaths{input: "tokens_evaluated", output: "tokens_predicted"},
			atLimit: func(first string, p Prefix) string {
				last := replace(replace(first, "content", `""`), "tokens", "[]")
				return dataEvent(set(
					set(set(last, "stop", "true"), "stop_type", `"limit"`),
					"tokens_predicted",
					strconv.Itoa(p.Tokens),
				))
			},
		}
	},
	decode: func(data gjson.Result, e *Event) {
		stop := data.Get("stop")
		if !stop.IsBool() {
			if !e.fail(data.Get("error")) {
				e.Opaque = unknownEvent
			}
			return
		}
		e.add(Text, "content", data.Get("content"))
		e.Tokens = int(data.Get("tokens_predicted").Int())
		// With several prompts or completions, each one has a final event, so none is Done.
		e.Finish = stop.Bool()
		e.Open = !stop.Bool()
		e.Filler = !stop.Bool()
		e.Ping = data.Get("prompt_progress").IsObject()
	},
	inspect: func(r *Request) {
		r.checkPrompt()
		r.ProbeFields = ""
	},
	support: func(*Request, prefill.Support) prefill.Support { return prefill.Support{Text: true, KeepsSpace: true} },
	extend:  extendPrompt,
}
