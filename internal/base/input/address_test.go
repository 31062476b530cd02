// SPDX-License-Identifier: Apache-2.0

package input

import "testing"

func TestTarget(t *testing.T) {
	for _, c := range []struct{ kind, text, want string }{
		{"vllm", "http://h:8000/v1", "http://h:8000"},
		{"openai", "https://h/proxy/v1/", "https://h/proxy"},
		{"", "http://h:8000/v1", "http://h:8000"},
		{"vllm", "http://v1", "http://v1"},
		{"triton", "http://h/v1", "http://h/v1"},
		{"http", "http://h/v1/", "http://h/v1/"},
		{"tcp", "h:8000/", "h:8000"},
		{"exec", "test -d /run/", "test -d /run/"},
	} {
		if got := Target(c.kind, c.text); got != c.want {
			t.Errorf("Target(%q, %q) = %q, want %q", c.kind, c.text, got, c.want)
		}
	}
}

func TestAddress(t *testing.T) {
	for text, want := range map[string]string{
		" h:80/ ":              "h:80",
		"[10.0.0.1]:80":        "10.0.0.1:80",
		"[fd00::1]:80":         "[fd00::1]:80",
		"[::ffff:10.0.0.1]:80": "[::ffff:10.0.0.1]:80",
		"http://h:80/":         "http://h:80/",
	} {
		if got := Address(text); got != want {
			t.Errorf("Address(%q) = %q, want %q", text, got, want)
		}
	}
}
