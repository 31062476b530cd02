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
		{Server: LlamaCpp}:                               func(_, text string) string { return text + "<end><assistant>" },
		{Server: LlamaCpp, Text: true}:                   func(_, text string) string { return strings.TrimSpace(text) },
		{Server: LlamaCpp, Text: true, KeepsSpace: true}: func(_, text string) string { return text },
		{LlamaCpp, true, false, true, true}:              func(reasoning, text string) string { return reasoning + "</think>" + text },
		{LlamaCpp, true, true, true, true}:               func(reasoning, text string) string { return reasoning + text },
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
