// SPDX-License-Identifier: Apache-2.0

package prefill

import "strings"

// maxTag bounds what a template puts around reasoning.
const maxTag = 100

// Space is the white space that templates add and remove.
const Space = " \n"

// Keeps reports whether a continuation's prompt begins with the original one, apart from white
// space at its end.
func Keeps(continued, original string) bool {
	return strings.HasPrefix(continued, strings.TrimRight(original, Space))
}

// sample is a conversation to render. With called, it ends in the result of a tool call, which
// has thought as its reasoning.
type sample struct {
	system  bool
	tools   bool
	called  bool
	thought string
}

// addTo puts the conversation into a request. last is a final assistant message, or nil.
func (c sample) addTo(request object, server Server, last object) {
	var messages []object
	if c.system {
		messages = append(messages, object{"role": "system", "content": "Sample instruction"})
	}
	messages = append(messages, object{"role": "user", "content": "Hello"})
	if c.called {
		const id = "call00001" // Mistral's templates require nine characters
		call := message(c.thought, "")
		arguments := any("{}")
		if server == Ollama {
			arguments = object{}
		}
		call["tool_calls"] = []object{
			{"id": id, "type": "function", "function": object{"name": "sample", "arguments": arguments}},
		}
		messages = append(messages, call, object{"role": "tool", "tool_call_id": id, "content": "Sample result"})
	}
	if c.tools {
		schema := object{"type": "object", "properties": object{}}
		request["tools"] = []object{
			{
				"type":     "function",
				"function": object{"name": "sample", "description": "Sample tool", "parameters": schema},
			},
		}
	}
	if last != nil {
		messages = append(messages, last)
	}
	request["messages"] = messages
}

// comparePrompts finds out whether a continuation keeps the prompt. start is the prompt of the
// simplest sample, and withText continues it with sampleText.
func (s *Support) comparePrompts(start, withText string, render func(c sample, last object) string) {
	reasoning := ""
	if !Keeps(withText, start) {
		opener, isEnd := strings.CutPrefix(start, strings.TrimSuffix(withText, sampleText))
		if isEnd && len(opener) <= maxTag && render(sample{}, message("", opener+sampleText)) == start+sampleText {
			s.Opener = opener
		} else if Keeps(render(sample{}, message(sampleReasoning, sampleText)), start) {
			s.NeedsReasoning = true
			reasoning = sampleReasoning
		} else {
			s.LosesPrompt = true
			return
		}
	}
	// A template that refuses a sample also refuses the clients' requests of that kind.
	loses := func(c sample) bool {
		original := render(c, nil)
		return original != "" && !Keeps(render(c, message(reasoning, s.Opener+sampleText)), original)
	}
	s.LosesSystem = loses(sample{system: true})
	s.LosesTools = loses(sample{tools: true})
	if !s.LosesTools && loses(sample{tools: true, called: true, thought: "Earlier thought"}) {
		s.LosesTools = loses(sample{tools: true, called: true})
		s.LosesReasoning = !s.LosesTools
	}
	// If the opener starts reasoning, a server without a parser has that in its text, from which
	// the template may remove it. Only a request with tools depends on the template then.
	tag := strings.TrimSpace(s.Opener)
	if s.Server == VLLM && strings.HasPrefix(tag, "<") && strings.Count(tag, "<") == 1 {
		closed := s.Opener + sampleReasoning + "</" + tag[1:] + sampleText
		s.LosesTools = s.LosesTools || !strings.Contains(render(sample{}, message("", closed)), sampleReasoning)
	}
}

// findTags compares the prompt for a new message with the rendering of the sample message.
func findTags(prompt, rendered string) (opening, closing string) {
	rest, samePrompt := strings.CutPrefix(rendered, prompt)
	if !samePrompt {
		rest, samePrompt = strings.CutPrefix(rendered, strings.TrimRight(prompt, Space))
	}
	opening, rest, _ = strings.Cut(rest, sampleReasoning)
	closing, _, found := strings.Cut(rest, sampleText)
	if !samePrompt || !found || strings.TrimSpace(closing) == "" || len(opening)+len(closing) > maxTag {
		return "", ""
	}
	if strings.TrimSpace(opening) == "" {
		opening = ""
	}
	return opening, closing
}
