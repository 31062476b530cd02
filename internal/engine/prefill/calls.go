// SPDX-License-Identifier: Apache-2.0

package prefill

import (
	"cmp"
	"encoding/json"
	"net/http"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// sampleCalls are the calls of one message. The keys are in order, because some templates sort them.
// Mistral's templates require IDs of nine characters.
var sampleCalls = []Call{
	{"call00000", "first_tool", `{"first_key": "first_value", "second_key": "second_value"}`},
	{"call00001", "second_tool", `{}`},
	{"call00002", "third_tool", `{"amount": 345, "list": [1, {"inner": "d"}], "text": "a \"b\"\n\\ c"}`},
	{"call00003", "first_tool", `{"first_key": "first_value"}`},
}

// ProbeCalls finds out whether a server can continue half a tool call. probed is the result of Probe
// with the same fields. An error means that the result is not known yet.
func ProbeCalls(post Post, fields string, probed Support) (CallSyntax, error) {
	if probed.Server != LlamaCpp && probed.Server != VLLM && probed.Server != SGLang {
		return CallSyntax{}, nil
	}
	p := &callProber{prober: newProber(post, fields), server: probed.Server}

	syntax := p.findSyntax(sampleCalls)
	rendersSeveral := strings.Contains(p.sample, "amount") // a key of the third call
	if !rendersSeveral {
		syntax = p.findSyntax(sampleCalls[:1]) // the template allows only one call
	}
	if !syntax.Known() {
		return CallSyntax{}, p.err
	}

	syntax.Raw = p.server != LlamaCpp || !probed.Text || !syntax.isPlain()
	if syntax.Raw {
		syntax.leads = p.findLeads(syntax)
		if syntax.leads == [leadKinds]string{} {
			return CallSyntax{}, p.err
		}
	}
	if p.server == LlamaCpp && syntax.Raw {
		syntax.TagTokens = p.tagTokens(syntax)
	}

	check := p.tokenizesTags
	if p.server == LlamaCpp {
		check = p.parsesContinuation
	}
	if !check() || (p.server == LlamaCpp && syntax.Raw && syntax.TagTokens == "") {
		return CallSyntax{}, p.err
	}
	return syntax, p.err
}

// isPlain reports whether each call stands by itself between two tags, with nothing but its name and its
// arguments. Only those does llama.cpp's parser continue.
func (c CallSyntax) isPlain() bool {
	hasExtras := c.NamedByID || strings.ContainsAny(c.AfterName, Marks) || c.AfterKey != c.AfterOtherKey
	return Squeeze(c.First) == Squeeze(c.Next) && c.Close != "" && !hasExtras
}

// callProber has a server render messages with tool calls.
type callProber struct {
	*prober
	server Server
	// sample is the latest prompt from which a syntax was read.
	sample string
	// sampleTokens is its length on vLLM and SGLang.
	sampleTokens int
}

// renderCalls returns the prompt for a user's message and the messages that follow it, or "".
func (p *callProber) renderCalls(messages ...object) string {
	request := withoutFlags(p.fields)
	request["messages"] = append([]object{{"role": "user", "content": "Hello"}}, messages...)
	if len(messages) == 1 {
		request["add_generation_prompt"] = false
	}
	if p.server == LlamaCpp {
		return p.call("/apply-template", request).Get("prompt").Str
	}
	rendered := p.renderTokens(request)
	return rendered.Get("text").Str + rendered.Get("prompt").Str
}

// withCalls returns an assistant message with calls, followed by their results.
func withCalls(assistant object, calls []Call) []object {
	var made []object
	messages := []object{assistant}
	for _, call := range calls {
		function := object{"name": call.Name, "arguments": call.Arguments}
		made = append(made, object{"id": call.ID, "type": "function", "function": function})
		messages = append(messages, object{"role": "tool", "tool_call_id": call.ID, "content": "Sample result"})
	}
	assistant["tool_calls"] = made
	return messages
}

// parsesContinuation reports whether llama.cpp is recent enough to parse its output together with the
// message that it continues. Older versions ignore continue_final_message, so they accept a request
// with contradictory flags.
func (p *callProber) parsesContinuation() bool {
	p.fields["add_generation_prompt"] = true
	p.fields["continue_final_message"] = true
	p.render(LlamaCpp, sample{}, message("", sampleText))
	return p.status == http.StatusBadRequest
}

// tokenizesTags reports whether the server turns the template's tags into their own tokens when it gets
// them as text. Mistral's own tokenizer spells them out, which takes many more tokens.
func (p *callProber) tokenizesTags() bool {
	const tolerance = 4 // a tokenizer may not restore all white space
	request := object{"model": p.fields["model"], "prompt": p.sample, "add_special_tokens": false}
	count := int(p.call("/tokenize", request).Get("tokens.#").Int())
	return count > 0 && count <= p.sampleTokens+tolerance
}

// tagTokens has llama.cpp divide a syntax into tokens, and returns a JSON list of their texts, or "".
func (p *callProber) tagTokens(c CallSyntax) string {
	request := object{"model": p.fields["model"], "content": c.First + c.Write(sampleCalls...), "with_pieces": true}
	pieces := []string{}
	for _, piece := range p.call("/tokenize", request).Get("tokens.#.piece").Array() {
		if len(piece.Str) > 1 && !slices.Contains(pieces, piece.Str) {
			pieces = append(pieces, piece.Str)
		}
	}
	if p.status != http.StatusOK {
		return ""
	}
	list, _ := json.Marshal(pieces) // strings always encode
	return string(list)
}

// findSyntax reads the syntax from a message with some of sampleCalls. It returns the zero value unless
// that syntax reproduces all of them.
func (p *callProber) findSyntax(calls []Call) CallSyntax {
	p.sample = p.renderCalls(withCalls(message("", sampleText), calls)...)
	p.sampleTokens = p.tokens

	var c CallSyntax
	c.NamedByID = !strings.Contains(p.sample, calls[0].Name)
	before, _, found := strings.Cut(p.sample, c.Head(0, calls[0], ""))
	if !found {
		return CallSyntax{}
	}
	rendered := p.sample[len(before):]
	c.readCalls(rendered, calls)
	if !c.reproduces(rendered, calls) {
		return CallSyntax{}
	}

	// The first call follows the text. If the template drops or moves that, it follows the prompt.
	if _, c.First, found = strings.Cut(before, sampleText); !found {
		prompt := p.renderCalls()
		c.First, found = afterPrompt(before, prompt)
		if header, isFurther := strings.CutSuffix(before, c.Next); !found && isFurther && Keeps(prompt, header) {
			c.First = c.Next // the prompt ends with empty reasoning, which a past message lacks
		}
	}
	if strings.TrimSpace(c.First) == "" || len(c.First) > 2*maxTag {
		return CallSyntax{}
	}
	return c
}

// afterPrompt returns what a rendering adds to a prompt, or false if it does not begin with that.
func afterPrompt(rendered, prompt string) (string, bool) {
	if prompt == "" || !Keeps(rendered, prompt) {
		return "", false
	}
	if added, found := strings.CutPrefix(rendered, prompt); found {
		return added, true
	}
	return rendered[len(strings.TrimRight(prompt, Space)):], true
}

// findLeads has the server render a call after each kind of output.
func (p *callProber) findLeads(c CallSyntax) (leads [leadKinds]string) {
	prompt := p.renderCalls()
	call := sampleCalls[:1]
	var rendered [leadKinds]bool
	for kind := range leads {
		// SGLang takes a final message without this field for the user's.
		assistant := object{"role": "assistant", "content": "", "reasoning_content": ""}
		if kind&withReasoning != 0 {
			assistant = message(sampleReasoning, "")
		}
		if kind&withText != 0 {
			assistant["content"] = sampleText
		}
		messages := withCalls(assistant, call)
		// A final message is most like what a model writes, but llama.cpp would continue it.
		if p.server != LlamaCpp {
			messages = messages[:1]
		}
		before, _, found := strings.Cut(p.renderCalls(messages...), c.Head(0, call[0], ""))
		rendered[kind] = found
		if found && strings.Contains(before, sampleReasoning) == (kind&withReasoning != 0) {
			leads[kind], _ = afterPrompt(before, prompt)
		}
	}

	// A model may write text before its calls although the template does not render it there.
	opening := strings.TrimLeft(c.First, Space)
	for _, kind := range []int{withText, withReasoning + withText} {
		if !strings.Contains(leads[kind], sampleText) {
			before, found := strings.CutSuffix(leads[kind], opening)
			leads[kind] = ""
			if found {
				leads[kind] = before + sampleText + c.First
			}
		}
	}

	// A past message without reasoning may lack the tags with which the prompt ends. If the prompt opens
	// the reasoning, the model has closed that at once. Otherwise the prompt has closed it too.
	for kind, direct := range []string{opening, sampleText + c.First} {
		closed, opens := strings.CutPrefix(leads[kind+withReasoning], sampleReasoning)
		if opens {
			leads[kind] = cmp.Or(leads[kind], closed)
		} else if rendered[kind] {
			leads[kind] = cmp.Or(leads[kind], direct)
		}
	}
	return leads
}

// cursor reads a rendering from one known word to the next.
type cursor struct{ rest string }

// upTo returns the text before a word, and moves past that word.
func (c *cursor) upTo(word string) (text string) {
	text, c.rest, _ = strings.Cut(c.rest, word)
	return text
}

// readCalls reads all but First from a rendering that begins with the first call's name.
func (c *CallSyntax) readCalls(rendered string, calls []Call) {
	at := &cursor{rendered}
	name := func(i int) string { return c.Head(i, calls[i], "") }

	// Read the first call, up to the end of its last value.
	at.upTo(name(0))
	afterName, arguments, isJSON := cutObject(at.rest)
	if isJSON {
		c.AfterName = afterName
		at.upTo(arguments)
	} else {
		c.AfterName = at.upTo("first_key")
		c.AfterKey = at.upTo("first_value")
		betweenMembers := at.upTo("second_key")
		at.upTo("second_value")
		c.StringEnd = commonTags(betweenMembers, at.rest)
		c.BeforeKey = strings.TrimPrefix(betweenMembers, c.StringEnd)
		at.upTo(c.StringEnd)
	}
	c.AfterName = strings.ReplaceAll(c.AfterName, calls[0].ID, idMark)
	if len(calls) == 1 {
		c.Close = at.rest[:len(at.rest)-len(strings.TrimLeft(at.rest, "}"))]
		return
	}

	// What follows both the first and the last call closes a call.
	betweenCalls := at.upTo(name(1))
	withoutArguments := at.upTo(name(2))
	third := &cursor{at.upTo(name(3))}
	lastAfterName, arguments, _ := cutObject(at.rest)
	if isJSON {
		at.upTo(arguments)
	} else {
		lastAfterName = at.upTo("first_key")
		at.upTo("first_value" + c.StringEnd)
	}
	c.Close = commonTags(betweenCalls, at.rest)
	c.Next = strings.TrimPrefix(betweenCalls, c.Close)

	if c.Tagged() {
		c.NoArguments = strings.ReplaceAll(strings.TrimSuffix(withoutArguments, c.Next), calls[1].ID, idMark)
		third.upTo("amount")
		c.AfterOtherKey = strings.Replace(third.upTo("345"), "number", typeMark, 1)
		c.OtherEnd = strings.TrimSuffix(third.upTo("list"), c.BeforeKey)
		c.Bare = !strings.Contains(third.rest, `"inner"`)
	}
	if strings.ReplaceAll(lastAfterName, calls[3].ID, idMark) != c.AfterName {
		c.markNumber()
	}
}

var digits = regexp.MustCompile(`[0-9]+`)

// markNumber takes the first digits after the name for the call's number.
func (c *CallSyntax) markNumber() {
	first := digits.FindString(c.AfterName)
	c.FirstNumber, _ = strconv.Atoi(first) // without digits, the syntax does not reproduce the sample
	c.AfterName = strings.Replace(c.AfterName, first, numberMark, 1)
	c.NoArguments = strings.Replace(c.NoArguments, strconv.Itoa(c.FirstNumber+1), numberMark, 1)
}

// cutObject finds the arguments of the first sample call, if a text has them as JSON.
func cutObject(text string) (before, arguments string, found bool) {
	key := strings.Index(text, `"first_key"`)
	start := strings.LastIndexByte(text[:max(key, 0)], '{')
	if start < 0 {
		return "", "", false
	}
	var value json.RawMessage
	err := json.NewDecoder(strings.NewReader(text[start:])).Decode(&value)
	return text[:start], string(value), err == nil
}

// reproduces reports whether the syntax gives the rendering of calls, apart from white space, and whether
// a reader can tell its tags from the values.
func (c CallSyntax) reproduces(rendered string, calls []Call) bool {
	isSingle := len(calls) == 1
	if len(c.AfterName)+len(c.Close)+len(c.Next) > 4*maxTag || (strings.TrimSpace(c.Next) == "") != isSingle {
		return false
	}
	if c.Tagged() {
		endsWithTag := strings.HasPrefix(strings.TrimLeft(c.StringEnd, Space), "<")
		otherEnds := c.OtherEnd == c.StringEnd || (c.Bare && c.OtherEnd == "")
		if isSingle || !endsWithTag || !otherEnds || c.Close == "" || strings.TrimSpace(c.BeforeKey) == "" {
			return false
		}
	}

	return strings.HasPrefix(Squeeze(rendered), Squeeze(c.Write(calls...)))
}
