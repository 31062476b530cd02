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
		{Server: LlamaCpp}:                                 func(_, text string) string { return text + "<end><assistant>" },
		{Server: LlamaCpp, Text: true}:                     func(_, text string) string { return strings.TrimSpace(text) },
		{Server: LlamaCpp, Text: true, KeepsSpace: true}:   func(_, text string) string { return text },
		{LlamaCpp, true, false, true, true, "", "", false}: func(reasoning, text string) string { return reasoning + "</think>" + text },
		{LlamaCpp, true, true, true, true, "", "", false}:  func(reasoning, text string) string { return reasoning + text },
	} {
		got, err := Probe(func(_ string, body []byte) (int, []byte, error) {
			last := gjson.GetBytes(body, "messages.1")
			return http.StatusOK, fmt.Appendf(nil, `{"prompt":%q}`, template(last.Get("reasoning_content").Str, last.Get("content").Str)), nil
		}, "{}")
		if err != nil || got != want {
			t.Errorf("got %#v, %v, want %#v", got, err, want)
		}
	}
}

func TestProbe_NoRendering(t *testing.T) {
	for status, temporary := range map[int]bool{http.StatusOK: false, http.StatusNotFound: false, http.StatusServiceUnavailable: true} {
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
