// SPDX-License-Identifier: Apache-2.0

//go:build linux

package config

import (
	"strings"
	"testing"
)

// The values are those that systemd 252 gives to A.
func TestParseEnvFile(t *testing.T) {
	for _, test := range []struct{ text, value, warning string }{
		{"# note\n; note\n\n A = x y \r\nB=1", "x y", ""},
		{`A="x # \"y\" \z" 'w'`, `x # "y" \zw`, ""},
		{"A=x\\\ny#z", "xy#z", ""},
		{"A='${B}'", "${B}", ""},
		{"B=1\nA=x  # note", "x  # note", "line 2: the comment after A"},
		{`A="x" # note`, "x# note", "the comment after A"},
		{"export A=x", "", "without 'export'"},
		{"\ufeffA=x", "", "byte order mark"},
		{"A: x", "", "systemd ignores it"},
		{"A=/opt/bin:$PATH", "/opt/bin:$PATH", "does not expand"},
		{"A=\"x\nB=1", "x\nB=1", "is not closed"},
	} {
		variables, warnings := parseEnvFile(test.text)
		got := strings.Join(warnings, "\n")
		if variables["A"] != test.value || !strings.Contains(got, test.warning) || test.warning == "" && got != "" {
			t.Errorf("%q: value %q, warnings %q", test.text, variables["A"], got)
		}
	}
}
