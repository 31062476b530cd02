// SPDX-License-Identifier: Apache-2.0

package prefill

import (
	"fmt"
	"net/http"
	"strings"
	"testing"

	"github.com/tidwall/gjson"
)

// callTemplate renders the call with a number in its message.
type callTemplate func(number int, name, arguments string) string

// llamaWith is a llama-server with a template. An old one ignores continue_final_message.
func llamaWith(template callTemplate, old bool) Post {
	return func(_ string, body []byte) (int, []byte, error) {
		if gjson.GetBytes(body, "continue_final_message").Bool() && !old {
			return http.StatusBadRequest, nil, nil
		}
		var prompt strings.Builder
		for _, message := range gjson.GetBytes(body, "messages").Array() {
			prompt.WriteString(message.Get("content").Str)
			for i, call := range message.Get("tool_calls.#.function").Array() {
				prompt.WriteString(template(i, call.Get("name").Str, call.Get("arguments").Str))
			}
			prompt.WriteString("<end>")
		}
		return http.StatusOK, fmt.Appendf(nil, `{"prompt":%q}`, prompt.String()), nil
	}
}

func jsonCall(_ int, name, arguments string) string {
	return fmt.Sprintf("\n<call>{\"name\": %q, \"arguments\": %s}</call>", name, arguments)
}

// taggedCall returns a template that formats each key and value.
func taggedCall(member func(key string, value gjson.Result) string) callTemplate {
	return func(_ int, name, arguments string) string {
		var members strings.Builder
		for key, value := range gjson.Parse(arguments).ForEach {
			members.WriteString(member(key.Str, value))
		}
		return "<call=" + name + ">\n" + members.String() + "</call>"
	}
}

func TestProbeCalls(t *testing.T) {
	for name, test := range map[string]struct {
		template callTemplate
		old      bool
		want     CallSyntax
	}{
		"JSON": {template: jsonCall, want: CallSyntax{
			First:     "\n<call>{\"name\": \"",
			Next:      "\n<call>{\"name\": \"",
			AfterName: `", "arguments": `,
			Close:     "}</call>",
		}},
		"tagged": {
			template: taggedCall(func(key string, value gjson.Result) string {
				return "<key=" + key + ">" + value.String() + "</key>\n"
			}),
			want: CallSyntax{
				First:         "<call=",
				Next:          "<call=",
				AfterName:     ">\n<key=",
				AfterKey:      ">",
				AfterOtherKey: ">",
				StringEnd:     "</key>",
				OtherEnd:      "</key>",
				BeforeKey:     "\n<key=",
				Close:         "\n</call>",
				NoArguments:   ">\n</call>",
			},
		},
		"an old llama.cpp": {template: jsonCall, old: true},
		"no calls":         {template: func(int, string, string) string { return "" }},
		"values without a closing tag": {template: taggedCall(func(key string, value gjson.Result) string {
			return key + "=" + value.String() + ";"
		})},
	} {
		got, err := ProbeCalls(llamaWith(test.template, test.old), "{}", Support{Server: LlamaCpp, Text: true})
		if err != nil || got != test.want {
			t.Errorf("%s: got %#v, %v", name, got, err)
		}
	}
}

// llama.cpp's parser does not continue these, so it has to return raw text.
func TestProbeCalls_Raw(t *testing.T) {
	for name, template := range map[string]callTemplate{
		"numbered calls": func(number int, name, arguments string) string {
			return fmt.Sprintf("<call>%s:%d%s</call>", name, number, arguments)
		},
		"a list of calls": func(number int, name, arguments string) string {
			return map[bool]string{true: "<calls>"}[number == 0] + jsonCall(number, name, arguments)
		},
		"typed values": taggedCall(func(key string, value gjson.Result) string {
			return fmt.Sprintf("<key=%s type=%s>%s</key>", key, TypeOf(value), value)
		}),
	} {
		for _, old := range []bool{false, true} {
			got, err := ProbeCalls(llamaWith(template, old), "{}", Support{Server: LlamaCpp, Text: true})
			if err != nil || got.Known() == old || got.Raw == old || got.HasLead(true, true) {
				t.Errorf("%s, old %v: got %#v, %v", name, old, got, err)
			}
		}
	}
}
