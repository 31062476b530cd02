// SPDX-License-Identifier: Apache-2.0

//go:build process

package process

import (
	"bufio"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"time"

	"github.com/tidwall/gjson"
)

// streamAPI describes the streamed requests of one API.
type streamAPI struct {
	name string
	path string
	// fields is a format for the request's prompt and token limit.
	fields string
	// text is the JSON path of an event's output.
	text string
	// last reports whether an event says that the response is complete.
	last func(event gjson.Result) bool
}

const userMessage = `"messages": [{"role": "user", "content": %q}]`

var (
	chatStreams = streamAPI{
		name:   "chat",
		path:   "/v1/chat/completions",
		fields: userMessage + `, "max_tokens": %d, "stream_options": {"include_usage": true}`,
		text:   "choices.0.delta.content",
		last:   func(event gjson.Result) bool { return event.Get("choices.0.finish_reason").Str != "" },
	}
	responsesStreams = streamAPI{
		name:   "responses",
		path:   "/v1/responses",
		fields: `"input": %q, "max_output_tokens": %d`,
		text:   "delta",
		last: func(event gjson.Result) bool {
			kind := event.Get("type").Str
			return kind == "response.completed" || kind == "response.incomplete"
		},
	}
	messagesStreams = streamAPI{
		name:   "messages",
		path:   "/v1/messages",
		fields: userMessage + `, "max_tokens": %d`,
		text:   "delta.text",
		last:   func(event gjson.Result) bool { return event.Get("type").Str == "message_stop" },
	}
	ollamaStreams = streamAPI{
		name:   "native",
		path:   "/api/chat",
		fields: userMessage + `, "options": {"num_predict": %d}`,
		text:   "message.content",
		last:   func(event gjson.Result) bool { return event.Get("done").Bool() },
	}
)

// timedStream is a streamed response as its client saw it.
type timedStream struct {
	// host is where the response began.
	host string
	text string
	// tokens is the count in the usage of a chat.
	tokens int
	// pause is the longest time between two pieces of text.
	pause time.Duration
	// wait is the longest time without text, including the time before the first.
	wait time.Duration
	err  error
}

// newConversation returns a prompt that shares no prefix with another, so any server may get it.
// It is over 2 KiB. A shorter one would go to the least loaded server, and so avoid the one that
// holds a stream.
func newConversation() string {
	return rand.Text() + strings.Repeat(" Some document.", 150)
}

// stream reads a response to its end. begun, unless nil, is called with the first text.
func (f *upFleet) stream(
	ctx context.Context,
	api streamAPI,
	prompt string,
	tokens int,
	begun func(host string),
) (s timedStream) {
	body := fmt.Sprintf(`{"model": %q, "stream": true, `+api.fields+`}`, realModel, prompt, tokens)
	lastText := time.Now()
	res, err := f.request(ctx, http.MethodPost, api.path, body)
	if err != nil {
		return timedStream{wait: time.Since(lastText), err: err}
	}
	defer res.Body.Close()
	s.host = servingHost(res)

	noteSilence := func() {
		s.wait = max(s.wait, time.Since(lastText))
		if s.text != "" {
			s.pause = max(s.pause, time.Since(lastText))
		}
		lastText = time.Now()
	}
	complete := false
	lines := bufio.NewScanner(res.Body)
	for lines.Scan() {
		data := strings.TrimSpace(strings.TrimPrefix(lines.Text(), "data:"))
		if !strings.HasPrefix(data, "{") {
			continue
		}
		event := gjson.Parse(data)
		if event.Get("error").Type != gjson.Null || event.Get("type").Str == "error" {
			s.err = fmt.Errorf("an error event: %s", data)
			break
		}
		if text := event.Get(api.text).Str; text != "" {
			noteSilence()
			if s.text == "" && begun != nil {
				begun(s.host)
			}
			s.text += text
		}
		s.tokens = max(s.tokens, int(event.Get("usage.completion_tokens").Int()))
		complete = complete || api.last(event)
	}
	noteSilence()

	switch {
	case s.err != nil:
	case lines.Err() != nil:
		s.err = lines.Err()
	case !complete:
		s.err = io.ErrUnexpectedEOF
	case s.text == "":
		s.err = errors.New("the response has no text")
	}
	return s
}
