// SPDX-License-Identifier: Apache-2.0

package input

import (
	"encoding/json"
	"errors"
	"slices"
	"strings"
	"unicode"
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

// Command parses a command in a flag or an environment variable: a JSON array, or
// comma-separated words. No shell is involved.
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
	return jsonWords(text)
}

// jsonWords parses a JSON array of strings.
func jsonWords(text string) ([]string, error) {
	var items []*string // a null leaves nil here, and would otherwise be an empty word
	if json.Unmarshal([]byte(text), &items) != nil || slices.Contains(items, nil) {
		return nil, errArray
	}
	words := make([]string, len(items))
	for i, item := range items {
		words[i] = *item
	}
	return words, nil
}

// shellCommand parses a command that a config file gives as one string: a script for /bin/sh. It
// refuses a list in that string, on which the shell would fail no earlier than in a failover.
func shellCommand(text string) ([]string, error) {
	fields := strings.Fields(text)
	if len(fields) == 0 {
		return []string{}, nil
	}
	isShellTest := (fields[0] == "[" || fields[0] == "[[") && !json.Valid([]byte(text))
	switch {
	case fields[0][0] == '[' && !isShellTest:
		return nil, errors.New("this is a list inside a string: " +
			"write the [brackets] right after the key, without quotes around them")
	case strings.Contains(fields[0], ",") && !strings.ContainsAny(fields[0], `="'#`):
		return nil, errors.New("a string is run by /bin/sh, which does not split at commas: " +
			"separate the words with spaces, or write a list in [brackets]")
	}
	return []string{"/bin/sh", "-c", text}, nil
}
