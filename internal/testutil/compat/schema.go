// SPDX-License-Identifier: Apache-2.0

package compat

import (
	"slices"
	"strings"

	"github.com/tidwall/gjson"
)

// Schema lists what a JSON Schema accepts: the path of every value with each of its types and
// enum values, and its limits. A stricter schema loses a line. Each path
// starts with prefix. References are named, not followed.
func Schema(prefix string, schema gjson.Result) []string {
	var lines []string
	var limits string
	for _, keyword := range []string{
		"format", "pattern", "minimum", "maximum", "minLength", "maxLength", "minItems", "maxItems",
	} {
		if value := schema.Get(keyword); value.Exists() {
			limits += " " + keyword + "=" + value.String()
		}
	}
	if schema.Get("enum").Exists() {
		limits += " enum"
	}
	if schema.Get("additionalProperties").Type == gjson.False {
		limits += " closed"
	}
	var required []string
	for _, name := range schema.Get("required").Array() {
		required = append(required, name.String())
	}
	slices.Sort(required)
	if len(required) > 0 {
		limits += " required=" + strings.Join(required, ",")
	}
	for _, kind := range schema.Get("type").Array() {
		lines = append(lines, prefix+" "+kind.String()+limits)
	}
	for _, value := range schema.Get("enum").Array() {
		lines = append(lines, prefix+" = "+value.String())
	}
	if ref := schema.Get("$ref"); ref.Exists() {
		lines = append(lines, prefix+" "+strings.TrimPrefix(ref.String(), "#/definitions/"))
	}
	for name, property := range schema.Get("properties").Map() {
		lines = append(lines, Schema(prefix+"."+name, property)...)
	}
	for keyword, suffix := range map[string]string{"items": "[]", "additionalProperties": ".*"} {
		if element := schema.Get(keyword); element.IsObject() {
			lines = append(lines, Schema(prefix+suffix, element)...)
		}
	}
	return lines
}
