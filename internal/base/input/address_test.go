// SPDX-License-Identifier: Apache-2.0

package input

import "testing"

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
