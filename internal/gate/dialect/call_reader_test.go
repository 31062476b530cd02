// SPDX-License-Identifier: Apache-2.0

package dialect

import (
	"cmp"
	"errors"
	"fmt"
	"net/http"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/tidwall/gjson"

	"github.com/hastate/hastate/internal/engine/prefill"
)

// make test-families has the published templates. Those here have the same features, with other tags.

// callTemplate renders the calls of a message, between begin and end.
type callTemplate struct {
	begin, end string
	call       func(number int, call prefill.Call) string
	// single is set if it refuses several calls.
	single bool
	// dropsText is set if it leaves out the text of a message with calls.
	dropsText bool
	// spellsTags is set if its tokenizer takes tags in a text for ordinary characters.
	spellsTags bool
}

func jsonCalls(format string) func(int, prefill.Call) string {
	return func(number int, call prefill.Call) string {
		return strings.NewReplacer("NAME", call.Name, "NUMBER", fmt.Sprint(number), "ID", call.ID,
			"JSON", call.Arguments).Replace(format)
	}
}

func taggedCalls(format, separator string, member func(string, gjson.Result) string) func(int, prefill.Call) string {
	return func(number int, call prefill.Call) string {
		var members []string
		for key, value := range gjson.Parse(call.Arguments).ForEach {
			members = append(members, member(key.Str, value))
		}
		call.Arguments = strings.Join(members, separator)
		return jsonCalls(format)(number+1, call)
	}
}

func plainMember(key string, value gjson.Result) string {
	return "<key=" + key + ">\n" + cmp.Or(value.Str, strings.Trim(value.Raw, `"`)) + "\n</key>\n"
}

func typedMember(key string, value gjson.Result) string {
	text := cmp.Or(value.Str, strings.Trim(value.Raw, `"`))
	return fmt.Sprintf(`<key name="%s" type="%s">%s</key>`, key, prefill.TypeOf(value), text)
}

func bareMember(key string, value gjson.Result) string {
	var parts []string
	for name, part := range value.ForEach {
		if value.Type == gjson.JSON {
			parts = append(parts, bareMember(name.Str, part))
		}
	}
	text := value.Raw
	if value.Type == gjson.String {
		text = "<q>" + value.Str + "<q>"
	}
	if value.Type == gjson.JSON {
		text = value.Raw[:1] + strings.Join(parts, ",") + value.Raw[len(value.Raw)-1:]
	}
	return strings.TrimPrefix(key+":"+text, ":")
}

var callTemplates = map[string]callTemplate{
	"JSON":       {call: jsonCalls("\n<call>\n{\"name\": \"NAME\", \"arguments\": JSON}\n</call>")},
	"numbered":   {begin: "<calls>", end: "</calls>", call: jsonCalls("<call>tools.NAME:NUMBER<with>JSON</call>")},
	"by ID":      {begin: "<calls>", end: "</calls>", call: jsonCalls("<call>ID<with>JSON</call>")},
	"not closed": {dropsText: true, call: jsonCalls("[CALL]NAME[OF]ID[WITH]JSON")},
	"single":     {single: true, dropsText: true, call: jsonCalls(`{"name": "NAME", "input": JSON}`)},
	"tagged":     {call: taggedCalls("<call=NAME>\nJSON</call>\n", "", plainMember)},
	"typed": {
		begin: "\n\n<calls>\n",
		end:   "</calls>",
		call:  taggedCalls("<call name=\"NAME\" index=\"NUMBER\">JSON</call>\n", "", typedMember),
	},
	"bare": {dropsText: true, call: taggedCalls("<call>run:NAME{JSON}</call>", ",", bareMember)},
}

func (c callTemplate) write(reasoning, text string, calls []prefill.Call) (written string) {
	if reasoning != "" {
		written = "<think>" + reasoning + "</think>"
	}
	written += text + c.begin
	for number, call := range calls {
		written += c.call(number, call)
	}
	return written + c.end
}

// probe returns the syntax that a vLLM with the template shows. Its tokens are tags and characters.
func (c callTemplate) probe(t *testing.T) prefill.CallSyntax {
	t.Helper()
	tokenize := regexp.MustCompile(`(?s)<[^<>]+>|.`)
	post := func(path string, data []byte) (int, []byte, error) {
		body := gjson.ParseBytes(data)
		prompt := body.Get("prompt").Str
		if path == "/detokenize" {
			for _, token := range body.Get("tokens").Array() {
				prompt += token.Str
			}
			return http.StatusOK, []byte(encode(object{"prompt": prompt})), nil
		}
		if prompt != "" && c.spellsTags {
			return http.StatusOK, []byte(encode(object{"tokens": strings.Split(prompt, "")})), nil
		}

		var calls []prefill.Call
		message := body.Get("messages.1")
		for _, call := range message.Get("tool_calls").Array() {
			fields := call.Get("[id,function.name,function.arguments]").Array()
			calls = append(calls, prefill.Call{ID: fields[0].Str, Name: fields[1].Str, Arguments: fields[2].Str})
		}
		text := message.Get("content").Str
		if c.dropsText {
			text = ""
		}
		switch {
		case c.single && len(calls) > 1:
			return http.StatusBadRequest, nil, nil
		case calls != nil:
			prompt = "Hello<model>" + c.write(message.Get("reasoning").Str, text, calls) + "<end>"
		case prompt == "":
			prompt = "Hello<model>"
		}
		return http.StatusOK, []byte(encode(object{"tokens": tokenize.FindAllString(prompt, -1)})), nil
	}
	syntax, err := prefill.ProbeCalls(post, "{}", prefill.Support{Server: prefill.VLLM})
	if err != nil {
		t.Fatal(err)
	}
	return syntax
}

// callRecorder is an emitter that assembles calls.
type callRecorder struct{ calls []prefill.Call }

func (r *callRecorder) delta(_, text string) string {
	r.calls[len(r.calls)-1].Arguments += text
	return ""
}

func (r *callRecorder) call(id, name string) string {
	r.calls = append(r.calls, prefill.Call{ID: id, Name: name})
	return ""
}

func (*callRecorder) end(string, string, gjson.Result) string { return "" }

const readerRequest = `{"messages":[],"tools":[{"function":{"name":"f","parameters":{"properties": {
	"text": {"type": "string"}, "digits": {"type": "string"}, "n": {"type": ["integer", "null"]},
	"maybe": {"anyOf": [{"type": "string"}, {"type": "null"}]}, "mode": {"$ref": "#/$defs/M"}},
	"$defs": {"M": {"enum": ["644", "755"]}}}}},
	{"function":{"name":"exact","strict":true,"parameters":{"type": "object", "additionalProperties": false,
	"properties": {"text": {"type": "string"}, "n": {"type": "integer"}}, "required": ["text", "n"]}}}]}`

// readRest returns the calls of a client that had some, after text has arrived in pieces of a size.
func readRest(
	syntax prefill.CallSyntax,
	had []prefill.Call,
	text string,
	size int,
	lenient bool,
) ([]prefill.Call, error) {
	request := Chat.Parse([]byte(readerRequest))
	client := &callRecorder{calls: slices.Clone(had)}
	out := newCallOutput(request, client, had[len(had)-1])
	reader := newCallReader(request, syntax, out, lenient)
	for piece := range slices.Chunk([]rune(text), size) {
		if err := reader.add(string(piece)); err != nil {
			return client.calls, err
		}
		out.take()
	}
	err := reader.end()
	return client.calls, err
}

func sameCall(a, b prefill.Call) bool {
	sameValue := reflect.DeepEqual(gjson.Parse(a.Arguments).Value(), gjson.Parse(b.Arguments).Value())
	return a.Name == b.Name && gjson.Valid(a.Arguments) && sameValue
}

// Wherever calls can be continued, the server gets the start of what the model writes, and the rest of
// that gives the same calls.
func TestCallReader_EveryCut(t *testing.T) {
	all := []prefill.Call{
		{ID: "f-a", Name: "f", Arguments: `{"text": "a \"b\"\n <c> é}, \\", "digits": "12", "n": 3, "maybe": "4", ` +
			`"list": [1, {"key": "b\n", "more": []}], "last": true}`},
		{ID: "f-b", Name: "f", Arguments: `{}`},
		{ID: "f-c", Name: "f", Arguments: `{"n": null, "mode": "644", "text": ""}`},
	}
	for name, template := range callTemplates {
		syntax := template.probe(t)
		calls := all
		if template.single {
			calls = all[:1]
		}
		written := template.write("Hm.", "Sure.", calls)
		for index, call := range calls {
			for cut := range call.Arguments {
				var state Arguments
				state.Add(call.Arguments[:cut])
				if !state.Place().Continues(prefill.Support{Server: prefill.SGLang, Calls: syntax}) {
					continue
				}
				had := slices.Clone(calls[:index+1])
				had[index].Arguments = call.Arguments[:cut]
				start := syntax.Lead("Hm.", "Sure.") + writeCalls(syntax, had, &state)
				rest, isStart := strings.CutPrefix(written, start)
				if !isStart {
					t.Fatalf("%s: the server gets %q in place of %q, by %#v", name, start, written, syntax)
				}
				for _, size := range []int{1, 5, len(rest)} {
					if got, err := readRest(syntax, had, rest, size, false); err != nil ||
						!slices.EqualFunc(got, calls, sameCall) {
						t.Fatalf("%s: after %v, the client has %v, %v", name, had, got, err)
					}
				}
			}
		}
	}
}

func TestProbeCalls_Buffers(t *testing.T) {
	keyAsTag := func(key string, value gjson.Result) string { return fmt.Sprintf("<%s>%s</%[1]s>", key, value) }
	for name, template := range map[string]callTemplate{
		"keys as tags":    {call: taggedCalls("<call=NAME>JSON</call>", "", keyAsTag)},
		"spelled out":     {call: callTemplates["JSON"].call, spellsTags: true},
		"the name last":   {call: jsonCalls(`<call>{"arguments": JSON, "name": "NAME"}</call>`)},
		"numbered before": {call: jsonCalls("<call NUMBER>NAME<with>JSON</call>")},
	} {
		if syntax := template.probe(t); syntax.Known() {
			t.Errorf("%s: got %#v", name, syntax)
		}
	}
}

func TestCallReader_Mistakes(t *testing.T) {
	const refused = ""
	for _, c := range []struct{ template, function, rest, first, last string }{
		{"JSON", "f", "b\nc\"}}\n</call>", refused, `{"text": "ab` + "\n" + `c"}`},
		{"JSON", "f", "b}\n</call>", refused, `{"text": "ab`},
		{"JSON", "f", "b", refused, refused},
		{"JSON", "f", "b\"}}\n</call>\n<call>f()</call>", refused, refused},
		{"single", "f", `b\d"}}`, refused, `{"text": "ab\d"}`},
		{"tagged", "f", "b\n</key>\n<key=n>\nmany\n</key>\n</call>", `{"text": "ab", "n": "many"}`, "same"},
		{"tagged", "f", "b\n</call>", refused, `{"text": "ab"}`},
		{"tagged", "f", "b\n<key=n>\n1\n</key>\n</call>", refused, refused},
		{"tagged", "f", "b</key> c\n</key>\n</call>", refused, refused},
		{"tagged", "f", "b", refused, refused},
		{"JSON", "exact", `b", "n": 1}}`, `{"text": "ab", "n": 1}`, "same"},
		{"JSON", "exact", `b", "n": "1"}}`, refused, refused},
		{"JSON", "exact", `b"}}`, refused, refused},
		{"tagged", "exact", "b\n</key>\n<key=m>\n1\n</key>\n</call>", refused, refused},
	} {
		syntax := callTemplates[c.template].probe(t)
		had := []prefill.Call{{Name: c.function, Arguments: `{"text": "a`}}
		for lenient, want := range map[bool]string{false: c.first, true: strings.Replace(c.last, "same", c.first, 1)} {
			got, err := readRest(syntax, had, c.rest, 1, lenient)
			if errors.Is(err, ErrUnusableCall) != (want == refused) || (err == nil && got[0].Arguments != want) {
				t.Errorf("%q, lenient %v: the client has %v, %v", c.rest, lenient, got, err)
			}
			if c.function == "exact" && err != nil && got[0] != had[0] {
				t.Errorf("%q: the client has the unchecked %s", c.rest, got[0].Arguments)
			}
		}
	}
}

func TestToolObstacle_Strict(t *testing.T) {
	for schema, streams := range map[string]bool{
		`{"properties":{"a":{"$ref":"#/$defs/A"}},"$defs":{"A":{"type":"string"}}}`:    true,
		`{"properties":{"a":{"$ref":"#/$defs/A"}},"$defs":{"A":{"$ref":"#/$defs/A"}}}`: false,
		`{"properties":{"a":{"$ref":"other.json"}}}`:                                   false,
		`{"properties":{"a":{"pattern":"(?=a)"}}}`:                                     false,
	} {
		request := Chat.Parse([]byte(`{"tools":[{"function":{"name":"f","strict":true,"parameters":` + schema + `}}]}`))
		if obstacle := request.ToolObstacle("f"); (obstacle == nil) != streams {
			t.Errorf("%s: the obstacle is %v", schema, obstacle)
		}
	}
}

func TestCallReader_MakesNoInvalidJSONOfABareValue(t *testing.T) {
	syntax := callTemplates["bare"].probe(t)
	had := []prefill.Call{{ID: "call_1", Name: "f", Arguments: `{"n":1`}}
	for value, isValid := range map[string]bool{"{db:<q>a<q>}": true, "{db:migrate:<q>a<q>}": false, "": false} {
		for _, lenient := range []bool{false, true} {
			calls, err := readRest(syntax, had, ",z:"+value+"}</call>", 3, lenient)
			if (err == nil) != isValid {
				t.Errorf("%q gives %v and %v", value, calls, err)
			}
		}
	}
}
