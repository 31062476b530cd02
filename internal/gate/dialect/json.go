// SPDX-License-Identifier: Apache-2.0

package dialect

import (
	"encoding/json"
	"slices"
	"strconv"
	"strings"

	"github.com/tidwall/gjson"

	"github.com/hastate/hastate/internal/gate/jsonscan"
)

// The functions in this file edit JSON text in place. Decoding and encoding it again would reorder
// keys, on which chat templates depend.

type object = map[string]any

func encode(v any) string {
	text, err := json.Marshal(v)
	if err != nil {
		return "null" // unreachable: raw values come from validated JSON
	}
	return string(text)
}

// pick returns the raw values of the named fields of an object, in one pass. Missing ones are
// empty.
func pick(data string, names ...string) []string {
	values := make([]string, len(names))
	for name, value := range jsonscan.Members(data) {
		if i := slices.Index(names, name); i >= 0 {
			values[i] = value
		}
	}
	return values
}

// replace sets the value at path, if there is one and raw is not empty.
func replace(data, path, raw string) string {
	old := gjson.Get(data, path)
	if old.Index == 0 || raw == "" {
		return data
	}
	return data[:old.Index] + raw + data[old.Index+len(old.Raw):]
}

// ReplaceText returns data with another text in place of the delta's.
func (d Delta) ReplaceText(data, text string) string {
	if call, ok := strings.CutSuffix(d.Path, "function.name"); ok && text == "" {
		data = replace(data, call+"id", "null") // the client knows the call by its first ID
	}
	return replace(data, d.Path, encode(text))
}

// set replaces or adds a field of an object.
func set(data, name, raw string) string {
	if gjson.Get(data, name).Exists() {
		return replace(data, name, raw)
	}
	return push(data, `"`+name+`":`+raw)
}

// without returns an object without the named fields.
func without(data string, names []string) string {
	var kept []string
	for key, value := range gjson.Parse(data).ForEach {
		if !slices.Contains(names, key.Str) {
			kept = append(kept, key.Raw+":"+value.Raw)
		}
	}
	return "{" + strings.Join(kept, ",") + "}"
}

// push appends a member to an array or object.
func push(container, member string) string {
	container = strings.TrimSpace(container)
	if len(container) < len("[]") {
		return container
	}
	end := len(container) - 1
	if strings.TrimSpace(container[1:end]) != "" {
		member = "," + member
	}
	return container[:end] + member + container[end:]
}

// shift adds to the number at path, if there is one. The result is at least 0.
func shift(data, path string, by int) string {
	if old := gjson.Get(data, path); by != 0 && old.Type == gjson.Number {
		return replace(data, path, strconv.FormatInt(max(old.Int()+int64(by), 0), 10))
	}
	return data
}

// usagePaths locate the token counts in an event.
type usagePaths struct{ input, output, cached string }

// correct counts the tokens that a continuation received as input as output again.
func (u usagePaths) correct(data string, tokens int) string {
	input := gjson.Get(data, u.input)
	if tokens == 0 || input.Exists() && input.Int() == 0 && gjson.Get(data, u.output).Int() == 0 {
		return data
	}
	data = shift(shift(data, u.input, -tokens), u.output, tokens)
	if input := gjson.Get(data, u.input); u.cached != "" && gjson.Get(data, u.cached).Int() > input.Int() {
		data = replace(data, u.cached, input.Raw)
	}
	return data
}

func dataEvent(data string) string { return "data: " + data + "\n\n" }

// typedEvent frames an event whose type is both its name and a field.
func typedEvent(kind string, fields object) string {
	fields["type"] = kind
	return "event: " + kind + "\n" + dataEvent(encode(fields))
}
