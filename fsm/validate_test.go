// SPDX-License-Identifier: Apache-2.0

package fsm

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
