// SPDX-License-Identifier: Apache-2.0

package main

import (
	"bytes"
	"encoding/json"
	"strings"
	"testing"
	"unicode/utf8"

	"go.yaml.in/yaml/v3"
)

const hostile = "x\x1b[31m\u009b\u202e\u2066\x7f\ry"

func assertEscaped(t *testing.T, what, text string) {
	t.Helper()
	if strings.ContainsAny(text, "\x1b\u009b\u202e\u2066\x7f\r") ||
		!utf8.ValidString(text) ||
		!strings.Contains(strings.ToLower(text), `\u202e`) {
		t.Errorf("%s printed %q", what, text)
	}
}

func TestOutput_IsEscaped(t *testing.T) {
	t.Setenv("HACTL_ENDPOINTS", newFakeNode().serve(t))
	t.Setenv("XDG_CONFIG_HOME", t.TempDir())
	for _, args := range [][]string{
		{"session", "get", hostile},
		{"session", "put", hostile, hostile + "\xff", "--owner", hostile},
		{"session", "get", hostile},
		{"session", "list", "-o", "wide"},
		{"session", "list", "-o", "json"},
		{"session", "list", "-o", "yaml"},
		{"session", "delete", "--prefix", hostile},
		{"status", "--" + hostile + "\xff"},
		{"context", "set", hostile, "--plaintext"},
		{"__complete", "context", "use", ""},
	} {
		_, stdout, stderr := runHere(t, nil, args...)
		assertEscaped(t, strings.Join(args[:2], " "), stdout+stderr)
	}
	for format, unmarshal := range map[string]func([]byte, any) error{"json": json.Unmarshal, "yaml": yaml.Unmarshal} {
		_, stdout, _ := runHere(t, nil, "session", "get", hostile, "-o", format)
		var session struct{ Owner string }
		if err := unmarshal([]byte(stdout), &session); err != nil || session.Owner != hostile {
			t.Errorf("%s changes the value: %q, %v", format, session.Owner, err)
		}
	}
	if _, stdout, stderr := runHere(t, nil, "session", "get", hostile, "--value"); stdout != hostile+"\xff" {
		t.Errorf("--value into a pipe is %q, stderr %q", stdout, stderr)
	}
}

// A string with only a bidirectional character would be unquoted in YAML, where escapes are text.
func TestOutput_YAMLQuotesEscapes(t *testing.T) {
	var out bytes.Buffer
	a := &app{out: escaper{&out}, format: formatYAML}
	const text = "a\u202eb"
	if err := a.printValue(map[string]string{text: text}, nil); err != nil {
		t.Fatal(err)
	}
	assertEscaped(t, "YAML", out.String())
	var got map[string]string
	if err := yaml.Unmarshal(out.Bytes(), &got); err != nil || got[text] != text {
		t.Errorf("%s reads back as %q, %v", out.String(), got, err)
	}
}

func TestReport_AdviceIsOneLine(t *testing.T) {
	var out bytes.Buffer
	report(&out, "hactl", adviceError{usagef("a"), "see x\nerror: forged"})
	if want := "error: a\nnext: see x error: forged\n"; out.String() != want {
		t.Errorf("got %q, want %q", out.String(), want)
	}
}
