// SPDX-License-Identifier: Apache-2.0

package input

import (
	"slices"
	"testing"
)

func TestList(t *testing.T) {
	want := []string{"a:1", "[::1]:2"}
	for _, text := range []string{
		"a:1,[::1]:2", " a:1, [::1]:2,", "a:1 [::1]:2", "a:1\n[::1]:2\n", `["a:1", "[::1]:2"]`,
	} {
		if got := List(text); !slices.Equal(got, want) {
			t.Errorf("List(%q) = %q", text, got)
		}
	}
}

func TestCommand(t *testing.T) {
	for text, want := range map[string][]string{
		"":                                    {},
		"/bin/a, b,,c d":                      {"/bin/a", "b", "c d"},
		"[,-f,/run/x,]":                       {"[", "-f", "/run/x", "]"},
		`["sh", "-c", "a, b", ""]`:            {"sh", "-c", "a, b", ""},
		`["sh", "-c", "a >/dev/null \u0026"]`: {"sh", "-c", "a >/dev/null &"},
		`["\/bin\/cat", "\/dev\/null"]`:       {"/bin/cat", "/dev/null"},
	} {
		var got, again []string
		if err := CommandValue(&got).Set(text); err != nil || !slices.Equal(got, want) {
			t.Errorf("%q: %q, %v, want %q", text, got, err, want)
		}
		if err := CommandValue(&again).Set(CommandValue(&got).String()); err != nil || !slices.Equal(again, want) {
			t.Errorf("%q after a round trip: %q, %v", text, again, err)
		}
	}
	for _, text := range []string{`["a", "b"`, `["a", ["b"]]`, `["a"] b`, `["a", null]`, "[/bin/a, b]"} {
		if got, err := Command(text); err == nil {
			t.Errorf("Command(%q) = %q, want an error", text, got)
		}
	}
}
