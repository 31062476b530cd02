// SPDX-License-Identifier: Apache-2.0

package prefill

import (
	"strconv"
	"strings"

	"github.com/tidwall/gjson"
)

// The marks stand for the parts of a CallSyntax that vary. A reader takes any word in their place.
const (
	idMark     = "\x01"
	numberMark = "\x02"
	typeMark   = "\x03"
	// Marks has all of them.
	Marks = idMark + numberMark + typeMark
)

// CallSyntax is what a chat template puts around the names and the arguments of tool calls. The zero
// value means that the server cannot continue a call.
//
// A template has the arguments either as one JSON object, or tagged: each key and each value by
// itself, with strings unescaped.
type CallSyntax struct {
	// First is all that comes between text and the first call's name.
	First string
	// Next is all that comes between Close and the next name. It is empty if the template allows only
	// one call.
	Next string
	// AfterName precedes the JSON object, or the first key. It may have the call's ID or number.
	AfterName string
	// Close follows the JSON object, or the end of the last value.
	Close string
	// FirstNumber is the number of a message's first call.
	FirstNumber int
	// NamedByID is set if the template has the call's ID in place of its name.
	NamedByID bool

	// AfterKey precedes a tagged string. It and the tags below are empty for JSON.
	AfterKey string
	// StringEnd follows that string.
	StringEnd string
	// AfterOtherKey precedes any other value. It may have that value's type.
	AfterOtherKey string
	// OtherEnd follows that value, and may be empty.
	OtherEnd string
	// BeforeKey precedes each further key.
	BeforeKey string
	// NoArguments follows the name of a call without arguments, and closes it.
	NoArguments string
	// Bare is set if objects and arrays are not JSON: their keys have no quotes, and their strings are
	// unescaped, between two of StringEnd.
	Bare bool

	// Raw is set if the server gets a call as tokens, and returns the rest as text. Otherwise it is a
	// llama.cpp that gets the call in a message, and parses the rest itself.
	Raw bool
	// TagTokens is a JSON list of the tokens in the tags. llama.cpp leaves special tokens out of its text
	// unless a request names them.
	TagTokens string
	// leads has what a model writes from the end of the prompt up to the first name, with sampleReasoning
	// and sampleText. An entry is empty if it is unknown. It is set only with Raw.
	leads [leadKinds]string
}

// The index of a lead is the sum of what it has.
const withText, withReasoning, leadKinds = 1, 2, 4

// Call is a tool call. Its arguments are a JSON object, or the start of one.
type Call struct {
	ID        string
	Name      string
	Arguments string
}

// Known reports whether the server can continue a call.
func (c CallSyntax) Known() bool { return c.First != "" }

// Tagged reports whether the arguments are tagged.
func (c CallSyntax) Tagged() bool { return c.AfterKey != "" }

// String describes the result for operators.
func (c CallSyntax) String() string {
	if c.Known() {
		return "tool calls can be continued, so resume: always streams them"
	}
	return "tool calls cannot be continued, so resume: always buffers them"
}

func (c CallSyntax) lead(reasoning, text bool) string {
	kind := 0
	if reasoning {
		kind += withReasoning
	}
	if text {
		kind += withText
	}
	return c.leads[kind]
}

// HasLead reports whether Lead knows how calls follow output with reasoning, text, both or neither.
func (c CallSyntax) HasLead(reasoning, text bool) bool { return c.lead(reasoning, text) != "" }

// Lead returns a response as the model has written it, up to the name of its first call.
func (c CallSyntax) Lead(reasoning, text string) string {
	lead := c.lead(reasoning != "", text != "")

	// Without a reasoning parser, the text has the tags that precede it.
	before, _, _ := strings.Cut(lead, sampleText)
	tags := strings.Fields(before)
	if reasoning == "" && len(tags) > 0 && strings.Contains(text, tags[len(tags)-1]) {
		return c.AfterText(text)
	}
	return strings.NewReplacer(
		sampleReasoning, strings.Trim(reasoning, Space),
		sampleText, strings.Trim(text, Space),
	).Replace(lead)
}

// AfterText returns a text and what follows it, up to the name of the first call.
func (c CallSyntax) AfterText(text string) string {
	text = strings.TrimRight(text, Space)
	if text == "" {
		return strings.TrimLeft(c.First, Space)
	}
	return text + c.First
}

// Write returns whole calls as the model writes them, from the first name on.
func (c CallSyntax) Write(calls ...Call) string {
	written := make([]string, len(calls))
	for i, call := range calls {
		written[i] = c.write(i, call)
	}
	return strings.Join(written, c.Next)
}

// write returns the call with an index in its message.
func (c CallSyntax) write(index int, call Call) string {
	if !c.Tagged() {
		return c.Head(index, call, c.AfterName) + call.Arguments + c.Close
	}
	var members []string
	for key, value := range gjson.Parse(call.Arguments).ForEach {
		members = append(members, c.Member(key.Str, value.Raw))
	}
	if members == nil {
		return c.Head(index, call, c.NoArguments)
	}
	return c.Head(index, call, c.AfterName) + strings.Join(members, c.BeforeKey) + c.Close
}

// Head returns the name of the call with an index in its message, and the tags that follow the name.
func (c CallSyntax) Head(index int, call Call, tags string) string {
	// A server may have the number in the ID. It then counts the calls of earlier messages too.
	number := strconv.Itoa(c.FirstNumber + index)
	if _, inID, found := strings.Cut(call.ID, call.Name+":"); found {
		number = inID
	}
	tags = strings.NewReplacer(idMark, call.ID, numberMark, number).Replace(tags)
	if c.NamedByID {
		return call.ID + tags
	}
	return call.Name + tags
}

// Member returns a tagged argument. value is JSON.
func (c CallSyntax) Member(key, value string) string {
	if strings.HasPrefix(value, `"`) {
		return c.OpenMember(key, value) + c.StringEnd
	}
	return c.OpenMember(key, value) + c.OtherEnd
}

// OpenMember is Member without the tag that ends the value. An object or an array may be unfinished.
func (c CallSyntax) OpenMember(key, value string) string {
	parsed := gjson.Parse(value)
	if parsed.Type == gjson.String {
		return key + c.AfterKey + parsed.Str
	}
	return key + strings.Replace(c.AfterOtherKey, typeMark, TypeOf(parsed), 1) + c.Notation(value)
}

// Notation returns JSON, or the start of it, as the template writes a value other than a string.
func (c CallSyntax) Notation(value string) string {
	if !c.Bare {
		return value
	}
	var out strings.Builder
	// inObject tells of each open object or array which it is.
	var inObject []bool
	var last byte
	for value != "" {
		length := 1
		switch first := value[0]; first {
		case ' ', '\t', '\r', '\n':
			value = value[1:]
			continue
		case '"':
			isKey := (last == '{' || last == ',') && len(inObject) > 0 && inObject[len(inObject)-1]
			length = c.writeBareString(&out, value, isKey)
		case '{', '[':
			inObject = append(inObject, first == '{')
			out.WriteByte(first)
		case '}', ']':
			inObject = inObject[:max(len(inObject)-1, 0)]
			out.WriteByte(first)
		default:
			out.WriteByte(first)
		}
		last = value[0]
		value = value[length:]
	}
	return out.String()
}

// writeBareString writes the string with which JSON text begins, and returns its length there.
func (c CallSyntax) writeBareString(out *strings.Builder, text string, isKey bool) (length int) {
	parsed := gjson.Parse(text + `"`) // the text may end inside the string
	quote := c.StringEnd
	if isKey {
		quote = ""
	}
	out.WriteString(quote + parsed.Str)
	if len(parsed.Raw) > len(text) {
		return len(text)
	}
	out.WriteString(quote)
	return len(parsed.Raw)
}

// NameEnd returns the tags that follow the name of a tagged call, whether or not it has arguments.
func (c CallSyntax) NameEnd() string { return commonTags(c.AfterName, c.NoArguments) }

// commonTags returns the start that two texts share, without half a tag at its end.
func commonTags(a, b string) string {
	shared := 0
	for shared < min(len(a), len(b)) && a[shared] == b[shared] {
		shared++
	}
	return a[:strings.LastIndexAny(a[:shared], ">}")+1]
}

// TypeOf returns the name that a JSON schema has for the type of a value.
func TypeOf(value gjson.Result) string {
	switch {
	case value.Type == gjson.String:
		return "string"
	case value.Type == gjson.Number:
		return "number"
	case value.IsBool():
		return "boolean"
	case value.IsArray():
		return "array"
	case value.IsObject():
		return "object"
	}
	return "null"
}

// Squeeze returns a text without its white space.
func Squeeze(text string) string { return strings.Join(strings.Fields(text), "") }
