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

// taggedRest turns the raw text with which a server finishes a tagged call into the rest of the
// call's JSON. It undoes prefill.CallSyntax.Write, and refuses what that would not have written.
type taggedRest struct {
	syntax prefill.CallSyntax
	schema gjson.Result
	// atName is set if the call has no key yet.
	atName bool
	// inString is set if the call ends inside a string that is the value of an argument.
	inString bool
	// text is the server's output, after the part of a delimiter that it got as input.
	text strings.Builder
}

// newTaggedRest takes the state of the arguments that the client has.
func newTaggedRest(syntax prefill.CallSyntax, schema gjson.Result, state *Arguments) *taggedRest {
	t := &taggedRest{
		syntax:   syntax,
		schema:   schema,
		atName:   !state.hasKey,
		inString: state.inString && len(state.closers) == 1,
	}
	if t.atName {
		t.text.WriteString(syntax.NameEnd())
	} else if state.Place() == afterString {
		t.text.WriteString(syntax.ValueEnd())
	}
	return t
}

// add takes the next piece of text. It returns the JSON once the call has ended, and until then "".
func (t *taggedRest) add(piece string) (string, error) {
	syntax := t.syntax
	searched := max(0, t.text.Len()-len(syntax.Close))
	t.text.WriteString(piece)
	text := t.text.String()
	if t.atName && strings.HasPrefix(text, syntax.NoArguments) {
		return "{}", nil
	}
	end := strings.Index(text[searched:], syntax.Close)
	if end < 0 {
		return "", nil
	}
	text = text[:searched+end]

	// Finish the open value, or open the object.
	var out strings.Builder
	separator := ", "
	members := strings.Split(text, syntax.AfterValue)
	if slices.ContainsFunc(members, t.hasValueEnd) {
		return "", ErrUnusableCall // the model has left the syntax, so a value could swallow the next
	}
	switch {
	case t.atName:
		first, found := strings.CutPrefix(members[0], syntax.AfterName)
		if !found {
			return "", ErrUnusableCall
		}
		members[0] = first
		separator = "{"
	case t.inString:
		out.WriteString(strings.TrimPrefix(quote(members[0]), `"`))
		members = members[1:]
	default:
		out.WriteString(members[0])
		members = members[1:]
	}

	// Add the further arguments.
	for _, member := range members {
		key, value, found := strings.Cut(member, syntax.AfterKey)
		typed := typedValue(value, t.types(t.schema.Get("properties."+gjson.Escape(key))))
		if !found || typed == "" {
			return "", ErrUnusableCall
		}
		out.WriteString(separator + quote(key) + ": " + typed)
		separator = ", "
	}
	return out.String() + "}", nil
}

func (t *taggedRest) hasValueEnd(text string) bool {
	return strings.Contains(text, strings.TrimSpace(t.syntax.ValueEnd()))
}

// pythonLiterals are how some templates write JSON's.
var pythonLiterals = strings.NewReplacer("True", "true", "False", "false", "None", "null")

// types returns the types that the schema of an argument names or implies.
func (t *taggedRest) types(schema gjson.Result) (types []string) {
	const maxSchemas = 64 // references may form a cycle
	schemas := []gjson.Result{schema}
	for i := 0; i < min(len(schemas), maxSchemas); i++ {
		schema := schemas[i]
		for _, name := range schema.Get("type").Array() {
			types = append(types, name.Str)
		}
		for _, value := range schema.Get("[enum,[const]].@flatten").Array() {
			types = append(types, typeOf(value))
		}
		schemas = append(schemas, schema.Get("[anyOf,oneOf,allOf].@flatten").Array()...)
		if path, isLocal := strings.CutPrefix(schema.Get("$ref").Str, "#/"); isLocal {
			target := t.schema
			for name := range strings.SplitSeq(path, "/") {
				target = target.Get(gjson.Escape(name))
			}
			schemas = append(schemas, target)
		}
	}
	return types
}

// typeOf returns the name that a schema has for the type of a value.
func typeOf(value gjson.Result) string {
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

// typedValue returns a tagged value as JSON, or "" if it has none of the types. Without types, any
// will do. Only they tell a string from a number, because strings have no quotes.
func typedValue(text string, types []string) string {
	allows := func(name string) bool { return len(types) == 0 || slices.Contains(types, name) }
	literal := strings.TrimSpace(text)
	if len(literal) <= len("False") {
		literal = pythonLiterals.Replace(literal)
	}
	kind := typeOf(gjson.Parse(literal))
	fits := allows(kind) || (kind == "number" && allows("integer"))
	if jsonscan.Valid(literal) && kind != "string" && fits {
		return literal
	}
	if allows("string") {
		return quote(text)
	}
	return ""
}

// quote returns a JSON string. Unlike encode, it leaves the characters of HTML as they are.
func quote(text string) string {
	var quoted strings.Builder
	encoder := json.NewEncoder(&quoted)
	encoder.SetEscapeHTML(false)
	_ = encoder.Encode(text) // a string always encodes
	return strings.TrimSuffix(quoted.String(), "\n")
}
