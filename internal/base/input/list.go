// SPDX-License-Identifier: Apache-2.0

package input

import (
	"encoding/json"
	"errors"
	"slices"
	"strings"
	"unicode"

	"go.yaml.in/yaml/v3"
)

var errArray = errors.New(`expected a JSON array of strings, such as ["systemctl", "restart", "vllm"]`)

// List splits a list of addresses: a JSON array, or items separated by commas or white space.
func List(text string) []string {
	items := []string{}
	if strings.Contains(text, "[") && json.Unmarshal([]byte(text), &items) == nil {
		return items
	}
	return append([]string{}, strings.FieldsFunc(text, func(r rune) bool { return r == ',' || unicode.IsSpace(r) })...)
}

// Command parses a command in a flag or an environment variable: a JSON array, a YAML list in
// brackets, or comma-separated words. No shell is involved.
func Command(text string) ([]string, error) {
	words := []string{}
	for word := range strings.SplitSeq(text, ",") {
		if word = strings.TrimSpace(word); word != "" {
			words = append(words, word)
		}
	}
	// A first word of "[" alone is test(1).
	if len(words) == 0 || words[0] == "[" || !strings.HasPrefix(words[0], "[") {
		return words, nil
	}
	return array(text)
}

// array parses a list in brackets. Every item is kept as it was written, also "null" and "1.0".
func array(text string) ([]string, error) {
	var words []string
	var pointers []*string // a null leaves nil here, and would be an empty word
	if json.Unmarshal([]byte(text), &pointers) == nil &&
		!slices.Contains(pointers, nil) &&
		json.Unmarshal([]byte(text), &words) == nil {
		return words, nil
	}
	var items []yaml.Node
	if !strings.HasSuffix(strings.TrimSpace(text), "]") || yaml.Unmarshal([]byte(text), &items) != nil {
		return nil, errArray
	}
	words = make([]string, len(items))
	for i, item := range items {
		if item.Kind != yaml.ScalarNode {
			return nil, errArray
		}
		words[i] = item.Value
	}
	return words, nil
}

// shellCommand parses a command that a config file gives as one string: a JSON array, or else a
// script for /bin/sh.
func shellCommand(text string) ([]string, error) {
	fields := strings.Fields(text)
	switch {
	case len(fields) == 0:
		return []string{}, nil
	case fields[0] != "[" && fields[0] != "[[" && fields[0][0] == '[', fields[0] == "[" && json.Valid([]byte(text)):
		return array(text)
	case strings.Contains(fields[0], ",") && !strings.ContainsAny(fields[0], `="'#`):
		// The shell would look for a program with commas in its name, and not before a failover.
		return nil, errors.New("a string is run by /bin/sh, which does not split at commas: " +
			"separate the words with spaces, or write a list in [brackets]")
	}
	return []string{"/bin/sh", "-c", text}, nil
}
