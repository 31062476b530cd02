// SPDX-License-Identifier: Apache-2.0

package state

import (
	"testing"
	"unicode"
	"unicode/utf8"
)

// TestCheckText_EveryByte: nodes of all versions have to refuse the same.
func TestCheckText_EveryByte(t *testing.T) {
	for c := range 256 {
		want := c < utf8.RuneSelf && !unicode.IsControl(rune(c))
		if taken := checkText("text", string([]byte{'a', byte(c)}), 2) == nil; taken != want {
			t.Errorf("%#x is taken: %v", c, taken)
		}
	}
}

func TestGroupNames(t *testing.T) {
	for _, name := range []string{"a", "A-1_b.c", "default"} {
		if bad := checkGroup(name); bad != nil {
			t.Errorf("%q: %v", name, bad)
		}
	}
	for _, name := range []string{"", "a b", "a/b", "gr\u00fcn", "a\x00", "a:b"} {
		if checkGroup(name) == nil {
			t.Errorf("%q is accepted", name)
		}
	}
}
