// SPDX-License-Identifier: Apache-2.0

package dialect

import (
	"strings"
	"testing"

	"github.com/tidwall/gjson"
)

func TestWithoutRetry(t *testing.T) {
	const text = `the server said {"error":{"message":"no"}}`
	for name, c := range map[string]struct {
		dialect *Dialect
		// object is set if the API's error is an object, and not a string.
		object bool
	}{
		"chat":            {Chat, true},
		"completions":     {Completions, true},
		"messages":        {Messages, true},
		"responses":       {Responses, true},
		"llama.cpp":       {LlamaCpp, false},
		"Ollama chat":     {OllamaChat, false},
		"Ollama generate": {OllamaGenerate, false},
	} {
		event := string(WithoutRetry(c.dialect.ErrorEvent(text, nil)))
		data := event[strings.Index(event, "{"):]
		message := gjson.Get(data, "error")
		if c.object {
			message = message.Get("message")
		}
		marked := gjson.Get(data, "error.should_retry").Type == gjson.False
		if !gjson.Valid(data) || message.Str != text || marked != c.object {
			t.Errorf("%s: %s", name, event)
		}
	}
}

// A stream is resumed after the server's fault, but an error of the request goes to the client.
func TestDecode_WhoseError(t *testing.T) {
	for fields, fault := range map[string]bool{
		`"type":"server_error","code":null`: true,
		// The example server, when its lease ends.
		`"type":"server_error","code":"not_primary"`:                              true,
		`"code":"server_error"`:                                                   true,
		`"type":"server_error","code":"primary_unavailable","should_retry":false`: false,
		`"type":"server_error","code":400`:                                        false,
		`"type":"invalid_request_error","code":"context_length_exceeded"`:         false,
	} {
		if e := Chat.Decode(`{"error":{"message":"why",` + fields + `}}`); e.Error != "why" || e.Fault != fault {
			t.Errorf("%s: error %q, fault %v", fields, e.Error, e.Fault)
		}
	}
}
