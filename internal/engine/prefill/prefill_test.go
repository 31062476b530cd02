// SPDX-License-Identifier: Apache-2.0

package prefill

import (
	"fmt"
	"net/http"
	"strings"
	"testing"

	"github.com/tidwall/gjson"
)

func TestProbe_Templates(t *testing.T) {
	for want, template := range map[Support]func(reasoning, text string) string{
		{Server: LlamaCpp}: func(_, text string) string {
			return text + "<end><assistant>"
		},
		{
			Server: LlamaCpp,
			Text:   true,
		}: func(_, text string) string { return strings.TrimSpace(text) },
		{Server: LlamaCpp, Text: true, KeepsSpace: true}: func(_, text string) string { return text },
		{
			Server:             LlamaCpp,
			Text:               true,
			TextAfterReasoning: true,
			KeepsSpace:         true,
			Close:              "</think>",
		}: func(reasoning, text string) string { return reasoning + "</think>" + text },
		{
			Server:             LlamaCpp,
			Text:               true,
			Reasoning:          true,
			TextAfterReasoning: true,
			KeepsSpace:         true,
		}: func(reasoning, text string) string { return reasoning + text },
	} {
		got, err := Probe(func(_ string, body []byte) (int, []byte, error) {
			prompt := "Q:"
			if last := gjson.GetBytes(body, "messages.@reverse.0"); last.Get("role").Str == "assistant" {
				prompt += template(last.Get("reasoning_content").Str, last.Get("content").Str)
			}
			return http.StatusOK, fmt.Appendf(nil, `{"prompt":%q}`, prompt), nil
		}, "{}")
		if err != nil || got != want {
			t.Errorf("got %#v, %v, want %#v", got, err, want)
		}
	}
}

// Each template has something in the prompt that it omits before an assistant message.
func TestProbe_LostPrompt(t *testing.T) {
	for omitted, want := range map[string]Support{
		"system": {LosesSystem: true},
		"tools":  {LosesTools: true},
		"start":  {LosesPrompt: true},
		"end":    {Opener: "end"},
	} {
		got, _ := Probe(func(_ string, body []byte) (int, []byte, error) {
			request, prompt := gjson.ParseBytes(body), "start Q:end"
			prompt = request.Get(`messages.#(role=="system").role`).Str +
				map[bool]string{true: "tools"}[request.Get("tools").Exists()] + prompt
			if last := request.Get("messages.@reverse.0"); last.Get("role").Str == "assistant" {
				prompt = strings.Replace(prompt, omitted, "", 1) + last.Get("content").Str
			}
			return http.StatusOK, fmt.Appendf(nil, `{"prompt":%q}`, prompt), nil
		}, "{}")
		want.Server, want.Text, want.KeepsSpace = LlamaCpp, true, true
		if got != want {
			t.Errorf("without %s: got %#v", omitted, got)
		}
	}
}

func TestProbe_LostPromptDependsOnReasoning(t *testing.T) {
	for want, template := range map[Support]func(earlier, reasoning string) string{
		{NeedsReasoning: true}: func(earlier, reasoning string) string {
			if reasoning == "" {
				return earlier + "Q:</think>"
			}
			return earlier + "Q:<think>" + reasoning + "</think>"
		},
		{LosesReasoning: true}: func(_, reasoning string) string { return "Q:<think>" + reasoning + "</think>" },
	} {
		got, _ := Probe(func(_ string, body []byte) (int, []byte, error) {
			earlier := gjson.GetBytes(body, "messages.#(tool_calls).reasoning").Str
			prompt := earlier + "Q:<think>"
			if last := gjson.GetBytes(body, "messages.@reverse.0"); last.Get("role").Str == "assistant" {
				prompt = template(earlier, last.Get("reasoning").Str) + last.Get("content").Str
			}
			return http.StatusOK, fmt.Appendf(nil, `{"prompt":%q}`, prompt), nil
		}, "{}")
		want.Server, want.Text, want.KeepsSpace, want.TextAfterReasoning, want.Close = LlamaCpp, true, true, true, "</think>"
		if got != want {
			t.Errorf("got %#v, want %#v", got, want)
		}
	}
}

func TestProbe_NoRendering(t *testing.T) {
	for status, temporary := range map[int]bool{
		http.StatusOK:                 false,
		http.StatusNotFound:           false,
		http.StatusServiceUnavailable: true,
	} {
		got, err := Probe(func(string, []byte) (int, []byte, error) { return status, []byte("{}"), nil }, "{}")
		if got != (Support{}) || (err != nil) != temporary {
			t.Errorf("status %d: %#v, %v", status, got, err)
		}
	}
}

func TestFindTags(t *testing.T) {
	const message = sampleReasoning + "\n</think>\n\n" + sampleText + "<end>"
	for _, c := range []struct{ name, prompt, rendered, opening, closing string }{
		{"the model opens", "A:", "A:<think>\n" + message, "<think>\n", "\n</think>\n\n"},
		{"the prompt opens", "A:<think>\n", "A:<think>\n" + message, "", "\n</think>\n\n"},
		{"reasoning is off", "A:<think></think>", "A:<think>\n" + message, "", ""},
		{"reasoning is dropped", "A:", "A:" + sampleText, "", ""},
		{"no closing tag", "A:", "A:" + sampleReasoning + "\n" + sampleText, "", ""},
	} {
		if opening, closing := findTags(c.prompt, c.rendered); opening != c.opening || closing != c.closing {
			t.Errorf("%s: %q and %q", c.name, opening, closing)
		}
	}
}
