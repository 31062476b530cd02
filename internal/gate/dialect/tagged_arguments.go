// SPDX-License-Identifier: Apache-2.0

package dialect

import (
	"encoding/json"
	"slices"
	"strings"

	"github.com/tidwall/gjson"

	"github.com/hastate/hastate/internal/engine/prefill"
	"github.com/hastate/hastate/internal/gate/jsonscan"
)

// This file has the steps of a callReader for tagged arguments.

// taggedValue is the value that is being read.
type taggedValue struct {
	// separator is the JSON that precedes the next key.
	separator string
	// isString is set if the value is known to be a string, and is passed on as it comes.
	isString bool
	// types are those that any other value may have.
	types []string
	// begun is the JSON that the client has of an object or an array, or "".
	begun string
	// closing is the JSON that ends the value. It waits for a tag that shows that the value has ended.
	closing string
}

// resumeTagged sets the step that follows the arguments that the client has. state has read those.
func (c *callReader) resumeTagged(arguments string, state *Arguments) {
	c.value.separator = ", "
	switch {
	case !state.hasKey:
		c.value.separator = "{"
		if state.want != wantObject {
			c.value.separator = ""
		}
		c.text = strings.Map(dropMark, c.syntax.NameEnd())
		c.step = c.readFirstTags
	case state.Place() == afterString:
		c.step = c.readAfterValue
	case arguments[state.valueStart] == '"':
		c.value.isString = true
		c.step = c.readValue
	default:
		c.value.begun = arguments[state.valueStart:]
		c.step = c.readOther()
	}
}

// readFirstTags reads the tags after the name of a call that the client has without a key.
func (c *callReader) readFirstTags() (bool, error) {
	before, matched, rest := cutTags(c.text, c.syntax.AfterName, c.syntax.NoArguments)
	switch {
	case strings.TrimSpace(before) != "":
		return false, ErrUnusableCall
	case matched == "":
		return false, c.waitForHead()
	}
	c.text = rest
	if matched == c.syntax.NoArguments {
		c.out.add(c.value.separator + "}")
		return c.endCall()
	}
	c.step = c.readKey
	return true, nil
}

// readKey reads a key and the tags before its value.
func (c *callReader) readKey() (bool, error) {
	syntax := c.syntax
	key, matched, rest := cutTags(c.text, syntax.AfterKey, syntax.AfterOtherKey)
	if matched == "" {
		return false, c.waitForHead()
	}
	key = strings.TrimSpace(key)
	if strings.ContainsAny(key, "<>\n") {
		return false, ErrUnusableCall
	}
	c.out.add(c.value.separator + quote(key) + ": ")
	c.text = rest

	// The tags tell whether the value is a string, or else the function's schema may.
	c.value = taggedValue{separator: ", ", isString: matched == syntax.AfterKey}
	if syntax.AfterKey == syntax.AfterOtherKey {
		c.value.types = argumentTypes(c.request.schema(c.out.call.Name), key)
		c.value.isString = slices.Equal(c.value.types, []string{"string"})
	}
	c.step = c.readOther()
	if c.value.isString {
		c.out.add(`"`)
		c.step = c.readValue
	}
	return true, nil
}

// readOther returns the step for a value that is not known to be a string.
func (c *callReader) readOther() func() (bool, error) {
	if c.syntax.OtherEnd == "" {
		return c.readBareValue
	}
	return c.readValue
}

// readValue reads a value up to the tag that ends it.
func (c *callReader) readValue() (bool, error) {
	syntax := c.syntax
	endTag := strings.TrimLeft(syntax.StringEnd, prefill.Space)
	keyTag := strings.TrimSpace(syntax.BeforeKey)
	if !strings.HasPrefix(keyTag, "<") {
		keyTag = ""
	}

	value, rest, found := strings.Cut(c.text, endTag)
	if !found && c.ended && c.lenient { // the model may have ended the call without ending the value
		var matched string
		value, matched, _ = cutTags(c.text, syntax.Close)
		rest = c.text[len(value):]
		found = matched != ""
	}
	if !found {
		// The client gets nothing from a tag on, so that another try can start before that.
		if c.value.isString {
			ready := lengthBefore(c.text, syntax.StringEnd, endTag, keyTag, tagPattern.FindString(syntax.Close))
			ready = len(strings.TrimRight(c.text[:ready], prefill.Space))
			c.out.add(escape(c.text[:ready]))
			c.text = c.text[ready:]
		}
		return false, nil
	}
	if keyTag != "" && strings.Contains(value, keyTag) {
		return false, ErrUnusableCall // the value would swallow the next
	}

	value = strings.TrimSuffix(value, strings.TrimSuffix(syntax.StringEnd, endTag))
	switch {
	case c.value.isString:
		c.value.closing = escape(value) + `"`
	case c.value.begun != "":
		c.value.closing = value
	case syntax.AfterKey != syntax.AfterOtherKey && jsonscan.Valid(value): // its tags say that it is JSON
		c.value.closing = value
	default:
		c.value.closing = typedValue(value, c.value.types)
	}
	c.text = rest
	c.step = c.readAfterValue
	return true, nil
}

// readBareValue reads a value in the notation of prefill.CallSyntax.Bare, which has no tag at its end.
func (c *callReader) readBareValue() (bool, error) {
	// The client's JSON may differ from ours in white space and escapes, so convert what it has too.
	begun := c.syntax.Notation(c.value.begun)
	value, rest, whole := bareToJSON(begun+c.text, c.syntax.StringEnd)
	if !whole {
		return false, nil
	}
	known, _, _ := bareToJSON(begun, c.syntax.StringEnd)
	if strings.HasSuffix(c.value.begun, `"`) && !strings.HasSuffix(known, `"`) {
		known += `"` // the client has the quote that opens a key
	}
	added, fits := strings.CutPrefix(value, known)
	if !fits || !jsonscan.Valid(value) { // the notation is ambiguous, as for a key with a colon
		return false, ErrUnusableCall
	}
	c.value.closing = added
	c.text = rest
	c.step = c.readAfterValue
	return true, nil
}

// bareToJSON converts the value with which a text begins. mark is the notation's quote. If the value is
// not whole, the result is the start of its JSON.
func bareToJSON(text, mark string) (value, rest string, whole bool) {
	var out strings.Builder
	// open has the brackets of the open objects and arrays.
	var open []byte
	wantsKey := false
	for text != "" {
		first := text[0]
		switch {
		case strings.HasPrefix(text, mark):
			content, after, closed := strings.Cut(text[len(mark):], mark)
			out.WriteString(`"` + escape(content))
			if closed {
				out.WriteByte('"')
			}
			text = after
			wantsKey = false
		case strings.IndexByte(prefill.Space, first) >= 0:
			text = text[1:]
		case len(open) == 0 && (first == ',' || first == '}'):
			return out.String(), text, true
		case wantsKey && first != '}':
			key, after, closed := strings.Cut(text, ":")
			out.WriteString(`"` + escape(key))
			if closed {
				out.WriteString(`":`)
			}
			text = after
			wantsKey = false
		default:
			switch first {
			case '{', '[':
				open = append(open, first)
			case '}', ']':
				open = open[:max(len(open)-1, 0)]
			}
			wantsKey = (first == '{' || first == ',') && open[len(open)-1] == '{'
			out.WriteByte(first)
			text = text[1:]
		}
	}
	return out.String(), "", false
}

// readAfterValue reads the tags before the next key, or those that close the call.
func (c *callReader) readAfterValue() (bool, error) {
	syntax := c.syntax
	before, matched, rest := cutTags(c.text, syntax.BeforeKey, syntax.Close)
	if strings.TrimSpace(before) != "" {
		return false, ErrUnusableCall
	}
	// The model may have ended its output after the first of several closing tags.
	if tag := tagPattern.FindString(
		syntax.Close,
	); matched == "" && c.ended && tag != "" &&
		strings.Contains(rest, tag) {
		matched = syntax.Close
	}
	if matched == "" {
		return false, c.waitForHead()
	}

	c.out.add(c.value.closing)
	c.text = rest
	if matched == syntax.Close {
		c.out.add("}")
		return c.endCall()
	}
	c.step = c.readKey
	return true, nil
}

// pythonLiterals are how some templates write JSON's.
var pythonLiterals = strings.NewReplacer("True", "true", "False", "false", "None", "null")

// argumentTypes returns the types that a function's schema names or implies for an argument.
func argumentTypes(function gjson.Result, key string) (types []string) {
	const maxSchemas = 64 // references may form a cycle
	schemas := []gjson.Result{function.Get("properties." + gjson.Escape(key))}
	for i := 0; i < min(len(schemas), maxSchemas); i++ {
		schema := schemas[i]
		for _, name := range schema.Get("type").Array() {
			types = append(types, name.Str)
		}
		for _, value := range schema.Get("[enum,[const]].@flatten").Array() {
			types = append(types, prefill.TypeOf(value))
		}
		schemas = append(schemas, schema.Get("[anyOf,oneOf,allOf].@flatten").Array()...)
		if target := referredSchema(function, schema.Get("$ref").Str); target.Exists() {
			schemas = append(schemas, target)
		}
	}
	return types
}

// typedValue returns a tagged value as JSON. It is a string unless it has one of the other types. Without
// types, any will do. Only they tell a string from a number, because strings have no quotes.
func typedValue(text string, types []string) string {
	allows := func(name string) bool { return len(types) == 0 || slices.Contains(types, name) }
	literal := strings.TrimSpace(text)
	if len(literal) <= len("False") {
		literal = pythonLiterals.Replace(literal)
	}
	kind := prefill.TypeOf(gjson.Parse(literal))
	fits := allows(kind) || (kind == "number" && allows("integer"))
	if jsonscan.Valid(literal) && kind != "string" && fits {
		return literal
	}
	return quote(text)
}

// quote returns a JSON string. Unlike encode, it leaves the characters of HTML as they are.
func quote(text string) string {
	var quoted strings.Builder
	encoder := json.NewEncoder(&quoted)
	encoder.SetEscapeHTML(false)
	_ = encoder.Encode(text) // a string always encodes
	return strings.TrimSuffix(quoted.String(), "\n")
}

// escape returns a part of a JSON string.
func escape(text string) string {
	quoted := quote(text)
	return quoted[1 : len(quoted)-1]
}
