// SPDX-License-Identifier: Apache-2.0

package diagnostics

import "testing"

func TestRedact(t *testing.T) {
	for message, want := range map[string]string{
		"10.0.0.1:7001":                              "10.0.0.1:7001",
		"https://gpu1:8443":                          "https://gpu1:8443",
		"lease expired: node n1 does not respond":    "lease expired: node n1 does not respond",
		"exit code 1 (ValueError: SECRET)":           "exit code 1: ValueError [...]",
		"exit code 1 (bad SECRET: x)":                "exit code 1 [...]",
		"POST /predict: 422 SECRET":                  "POST /predict: 422 [...]",
		"GET /health?key=SECRET: 500 x":              "GET /health [...]",
		`Get "http://host/SECRET": refused`:          "Get  [...]",
		"n1: cannot reach https://me:SECRET@host":    "n1: cannot reach https [...]",
		"check.sh: exit code 1 SECRET":               "check.sh [...]",
		"group chat: n1 is not ready (down, SECRET)": "group chat: n1 is not ready [...]",
	} {
		if got := redact(message, []string{"n1"}); got != want {
			t.Errorf("%q became %q, want %q", message, got, want)
		}
	}
}
