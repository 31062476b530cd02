// SPDX-License-Identifier: Apache-2.0

package probe

import (
	"strings"
	"testing"
)

func TestWithoutQuote(t *testing.T) {
	for message, want := range map[string]string{
		"":                     "",
		"the node is stopping": "the node is stopping",
		"the instance is down: exit code 1 (ValueError: PROMPT)": "the instance is down",
		"exit code 1 (PROMPT)":    "exit code 1",
		`the canary got "PROMPT"`: "the canary got",
	} {
		if got := withoutQuote(message); strings.TrimSuffix(got, seeStatus) != want {
			t.Errorf("%q became %q", message, got)
		}
	}
}
