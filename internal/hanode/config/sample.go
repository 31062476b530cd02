// SPDX-License-Identifier: Apache-2.0

//go:build linux

package config

import (
	"cmp"
	"reflect"
	"regexp"
	"strings"
)

const sampleHeader = `# Sample configuration of hanode: every key with its default. Unknown keys are refused.
# Precedence: defaults < this file < environment (HANODE_NODE_ID, ...) < flags (--node-id, ...).
# Durations are written as 500ms, 30s, 2h or 7d; sizes as 65536, 64MiB or 512MB.
# Validate a file with: hanode config check -c FILE
`

// commentWidth is the length at which the sample's comments wrap, without their indentation.
const commentWidth = 92

// Sample returns a commented hanode.yaml that has every key with its default.
func Sample() string {
	return sampleHeader + "\n" + sampleBlock(reflect.TypeFor[Options](), "")
}

// sampleBlock returns the lines for the fields of a struct whose keys begin with prefix.
func sampleBlock(block reflect.Type, prefix string) string {
	var entries []string
	for field := range block.Fields() {
		name := field.Tag.Get("yaml")
		if name == "-" {
			continue
		}
		s := NodeSettings.find(prefix + name)
		entry := prefixLines("# ", sampleComment(s, field.Type))
		if field.Type.Kind() == reflect.Struct {
			entry += name + ":\n" + prefixLines("  ", sampleBlock(field.Type, prefix+name+"."))
		} else {
			entry += name + ": " + cmp.Or(s.DefaultText(), zeroText(field.Type)) + "\n"
		}
		entries = append(entries, entry)
	}
	if prefix == "" {
		return strings.Join(entries, "\n")
	}
	return strings.Join(entries, "")
}

// sampleComment returns the lines that stand above a key.
func sampleComment(s Setting, typ reflect.Type) string {
	text := s.Description()
	if s.Implied != "" {
		text += " Default: " + s.Implied + "."
	}
	text = NodeSettings.withKeys(text)

	example := s.Example
	if typ == reflect.TypeFor[[]Instance]() {
		keys := prefixLines("    ", sampleBlock(typ.Elem(), instancePrefix))
		example = "instances:\n  - " + strings.TrimSpace(keys)
	}
	if example == "" {
		return wrap(text)
	}
	return wrap(text) + "\n" + strings.TrimSpace(example) + "\n"
}

// find returns the setting with a key, or the zero value for a block that has no row.
func (t Table) find(key string) Setting {
	for s := range t.All() {
		if s.Key == key {
			return s
		}
	}
	return Setting{}
}

// flagInHelp matches a reference to a flag.
var flagInHelp = regexp.MustCompile(`--[a-z0-9-]+`)

// withKeys returns text with keys in place of the table's flags.
func (t Table) withKeys(text string) string {
	return flagInHelp.ReplaceAllStringFunc(text, func(flag string) string {
		for s := range t.All() {
			if "--"+s.Flag == flag {
				return s.Key
			}
		}
		return flag
	})
}

// zeroText returns the zero value of a type in YAML.
func zeroText(typ reflect.Type) string {
	switch typ.Kind() {
	case reflect.String:
		return `""`
	case reflect.Slice:
		return "[]"
	case reflect.Map:
		return "{}"
	case reflect.Pointer:
		return "null"
	}
	return valueText(reflect.Zero(typ).Interface())
}

// wrap breaks text into lines of at most commentWidth.
func wrap(text string) string {
	var lines []string
	for word := range strings.FieldsSeq(text) {
		last := len(lines) - 1
		if last < 0 || len(lines[last])+len(word) >= commentWidth {
			lines = append(lines, word)
		} else {
			lines[last] += " " + word
		}
	}
	return prefixLines("", strings.Join(lines, "\n"))
}

// prefixLines puts prefix before each line of text, and ends each with a newline.
func prefixLines(prefix, text string) string {
	var b strings.Builder
	for line := range strings.Lines(text) {
		b.WriteString(strings.TrimRight(prefix+line, " \n") + "\n")
	}
	return b.String()
}
