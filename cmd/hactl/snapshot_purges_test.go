// SPDX-License-Identifier: Apache-2.0

package main

import (
	"strings"
	"testing"
)

func TestHowToRepeat(t *testing.T) {
	for target, want := range map[string]string{
		"selector=t=a,user=43":                       "one --selector for each",
		"selectors=2 selector=user=42 selector=t=a":  "one --selector for each",
		"selectors=9 selector=user=42 omitted=8":     "incomplete",
		"omitted=1":                                  "incomplete",
		"group=g selector=tenant=a selector=user=43": "together in one --selector",
	} {
		if got := howToRepeat(target); !strings.Contains(got, want) {
			t.Errorf("%s: %q, want %q", target, got, want)
		}
	}
}
