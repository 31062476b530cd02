// SPDX-License-Identifier: Apache-2.0

package resume

import (
	"cmp"
	"errors"
	"fmt"
	"hash/maphash"
	"slices"
	"strconv"
	"strings"

	"github.com/tidwall/gjson"
)

// edit replaces a part of an event.
type edit struct {
	at     int
	length int
	text   string
}

// internalError is the first code of an error that is the server's own fault, as in HTTP.
const internalError = 500

// seed is for the hashes of this process.
var seed = maphash.MakeSeed()

// chunk takes the JSON of an event and says how it is to be changed, and whether the client gets it
// at all.
func (s *Stream) chunk(c gjson.Result) (edits []edit, pass bool, err error) {
	if e := c.Get("error"); e.Exists() && e.Type != gjson.Null {
		if serverFault(e) {
			return nil, false, fmt.Errorf("%w: %.200s", ErrGivenUp, e.Get("message").String())
		}
		if s.later && s.silent {
			return nil, false, fmt.Errorf("the next primary refused to continue the response: %.200s",
				e.Get("message").String())
		}
		s.done = true // the request itself is wrong
		return nil, true, nil
	}
	choice := c.Get("choices.0")
	ended, err := s.ends(choice.Get("finish_reason"))
	if err != nil {
		return nil, false, err
	}
	s.checkShape(c, choice, ended)
	usage := c.Get("usage")
	edits = append(s.sameAnswer(c), s.correctUsage(usage)...)
	fresh, changed := s.texts(choice)
	// llama.cpp and TGI send the usage of a text completion with its finish_reason. Ollama sends
	// zeros there.
	cost := usage.IsObject() && (!choice.Exists() || ended && usage.Get("completion_tokens").Int() > 0)
	if s.differs || (fresh || ended || cost || s.odd != "") && s.behind() || s.silent && fresh && s.finished {
		return nil, false, ErrDiffers
	}
	if s.restarted() {
		return nil, false, errors.New("the next primary started a new response instead of continuing")
	}
	if s.silent {
		// What the client has comes again: only what is new counts.
		if !fresh && s.odd == "" && s.begun && (!ended || s.finished) && (!cost || s.counted) {
			return nil, false, nil
		}
		s.silent = false
	}
	s.finished = s.finished || ended
	s.counted = s.counted || cost
	edits = append(edits, changed...)
	slices.SortFunc(edits, func(a, b edit) int { return cmp.Compare(a.at, b.at) })
	return edits, true, nil
}

// serverFault reports whether another server may succeed where one has sent the error e.
func serverFault(e gjson.Result) bool {
	if !e.Get("http_status_code").Exists() {
		return e.Get("code").Int() >= internalError
	}
	// TGI gives every error in a stream the status 422; only the message tells them apart.
	return slices.ContainsFunc(
		[]string{"Request failed during generation", "Incomplete generation", "Model is overloaded"},
		func(prefix string) bool { return strings.HasPrefix(e.Get("message").Str, prefix) },
	)
}

// ends reports whether a finish_reason marks a complete answer.
func (s *Stream) ends(reason gjson.Result) (bool, error) {
	switch reason.String() {
	case "": // null, or TGI's empty string
	case "stop", "length", "tool_calls", "function_call", "content_filter", "repetition", "eos_token", "stop_sequence":
		return true, nil
	case "abort", "error":
		return false, ErrGivenUp
	default:
		s.odd = fmt.Sprintf("unknown finish_reason %.40q", reason.String())
	}
	return false, nil
}

// checkShape restricts resumption by what an event reveals about the server.
func (s *Stream) checkShape(c, choice gjson.Result, ended bool) {
	text := "text"
	if s.asked.chat {
		text = "delta"
	}
	switch choices := c.Get("choices"); {
	case choice.Get("index").Int() != 0 || choices.Get("1").Exists():
		s.odd = "the response has multiple choices"
	case !choices.IsArray() && !c.Get("usage").IsObject(), choice.Exists() && !ended && !choice.Get(text).Exists():
		s.odd = "the stream's events are not in the OpenAI format" // such as those of llama.cpp's own /completions
	}
	// Ollama wraps the prompt of a text completion in the model's template, and leaves it to the
	// template whether a final assistant message is continued.
	if !s.begun && c.Get("system_fingerprint").Str == "fp_ollama" {
		s.asked.bound = cmp.Or(s.asked.bound, "Ollama cannot continue a response")
	}
}

// correctUsage moves the text that a continuation received as prompt back to the completion tokens.
func (s *Stream) correctUsage(usage gjson.Result) []edit {
	prompt := usage.Get("prompt_tokens")
	completion := usage.Get("completion_tokens")
	moved := int64(s.prefixTokens)
	if moved == 0 || prompt.Int() < moved || !completion.Exists() {
		return nil
	}
	return []edit{
		{prompt.Index, len(prompt.Raw), strconv.FormatInt(prompt.Int()-moved, 10)},
		{completion.Index, len(completion.Raw), strconv.FormatInt(completion.Int()+moved, 10)},
	}
}

// sameAnswer gives an event of a later server the name and the time of the first one.
func (s *Stream) sameAnswer(c gjson.Result) []edit {
	id := c.Get("id")
	created := c.Get("created")
	if s.id == "" {
		s.id = strings.Clone(id.Raw)
		s.created = strings.Clone(created.Raw)
	}
	if !s.later {
		return nil
	}
	var edits []edit
	if id.Exists() && s.id != "" {
		edits = append(edits, edit{id.Index, len(id.Raw), s.id})
	}
	if created.Exists() && s.created != "" {
		edits = append(edits, edit{created.Index, len(created.Raw), s.created})
	}
	return edits
}

// texts takes the texts of an event: is there anything that the client does not have, and what is
// to be left out?
func (s *Stream) texts(choice gjson.Result) (fresh bool, edits []edit) {
	parts := choice
	if s.asked.chat {
		parts = choice.Get("delta")
	}
	text := func(name string, v gjson.Result) (left string) {
		if v.Type != gjson.String || v.Str == "" {
			return ""
		}
		if left = s.take(name, v.Str); left != v.Str {
			edits = append(edits, edit{v.Index, len(v.Raw), string(gjson.AppendJSONString(nil, left))})
		}
		fresh = fresh || left != ""
		return left
	}
	parts.ForEach(func(key, value gjson.Result) bool {
		switch {
		case !s.asked.chat && key.Str != "text" || key.Str == "role":
		case key.Str == "tool_calls" && value.IsArray():
			value.ForEach(func(_, call gjson.Result) bool {
				track := "tool_calls." + call.Get("index").Raw
				name := call.Get("function.name")
				id := call.Get("id")
				if text(track+".name", name) == "" && name.Str != "" && id.Exists() {
					edits = append(edits, edit{id.Index, len(id.Raw), "null"}) // the client knows it by the first one
				}
				text(track+".arguments", call.Get("function.arguments"))
				return true
			})
		case value.Type == gjson.String:
			text(key.Str, value)
		case value.IsObject(), value.IsArray() && value.Get("0").Exists():
			s.odd = "part of the response's " + key.Str + " was sent"
		}
		return true
	})
	return fresh, edits
}

// take adds to a text, and returns what of that the client does not have.
func (s *Stream) take(name, text string) string {
	t := s.tracks[name]
	if t == nil {
		t = &track{}
		t.sum.SetSeed(seed)
		t.check.SetSeed(seed)
		s.tracks[strings.Clone(name)] = t
	}
	if known := min(t.sent-t.seen, len(text)); known > 0 {
		_, _ = t.check.WriteString(text[:known]) // a hash takes everything
		t.seen += known
		text = text[known:]
		s.differs = s.differs || t.seen == t.sent && t.check.Sum64() != t.sum.Sum64()
	}
	if s.overlap != "" && text != "" {
		same := 0
		for same < min(len(text), len(s.overlap)) && text[same] == s.overlap[same] {
			same++
		}
		s.overlap = s.overlap[same:]
		if same < len(text) {
			s.overlap = ""
		}
		text = text[same:]
	}
	if text == "" {
		return ""
	}
	_, _ = t.sum.WriteString(text)
	t.sent += len(text)
	t.seen += len(text)
	s.keep(name, text)
	return text
}

// keep notes text for a server that may have to go on with it.
func (s *Stream) keep(name, text string) {
	if name != "content" && name != "text" {
		return
	}
	s.pieces++
	s.blank++
	if strings.TrimSpace(text) != "" {
		s.blank = 0
	}
	if s.asked.bound == "" {
		s.text = append(s.text, text...)
		if len(s.text) > maxText {
			s.Forget()
		}
	}
}

// behind reports whether the present server has yet to make what the client has.
func (s *Stream) behind() bool {
	for _, t := range s.tracks {
		if t.seen < t.sent {
			return true
		}
	}
	return false
}
