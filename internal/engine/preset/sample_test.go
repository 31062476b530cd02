// SPDX-License-Identifier: Apache-2.0

package preset

import (
	"errors"
	"testing"

	"github.com/hastate/hastate/internal/engine/evidence"
)

func TestSample(t *testing.T) {
	text := func(text string) reply {
		return ok(`{"choices":[{"text":"` + text + `"}],"usage":{"completion_tokens":8}}`)
	}
	for name, c := range map[string]struct {
		completion, chat reply
		defect           string
		err              error
	}{
		"healthy":                     {completion: text(" 9, 10"), chat: not(500)},
		"only its chat is good":       {completion: text(""), chat: text("One, two")},
		"it has only chat":            {completion: fastAPI, chat: text("One, two")},
		"NaN":                         {completion: text("........"), chat: text("........"), defect: evidence.Repeated},
		"empty":                       {completion: text(""), chat: text(""), defect: evidence.Empty},
		"errors":                      {completion: not(500), chat: not(500), defect: evidence.Errors},
		"its parser keeps the output": {completion: fastAPI, chat: text(""), err: evidence.ErrNoSample},
		"it generates no text":        {completion: not(400), chat: fastAPI, err: evidence.ErrNoSample},
		"it is full":                  {completion: not(429), chat: not(429), err: ErrBusy},
	} {
		url := serve(t, &fake{answers: map[string]reply{
			"POST /v1/completions":      c.completion,
			"POST /v1/chat/completions": c.chat,
		}})
		server, _ := open(t, "openai", Config{Target: url}).(*openai)
		sample, err := server.Sample(soon(t), "m")
		if !errors.Is(err, c.err) || (err == nil && sample.Defect() != c.defect) {
			t.Errorf("%s: got %+v, %v", name, sample, err)
		}
	}
}
