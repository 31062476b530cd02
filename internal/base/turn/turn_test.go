// SPDX-License-Identifier: Apache-2.0

package turn

import "testing"

// python/tests/test_turns.py has the same cases.
func TestPatterns(t *testing.T) {
	patterns := Patterns{"POST:/chats/*/turns", "PUT:/runs/**", "POST:/"}
	if err := patterns.Validate(); err != nil {
		t.Fatal(err)
	}
	for request, want := range map[[2]string]bool{
		{"POST", "/chats/1/turns"}:   true,
		{"GET", "/chats/1/turns"}:    false,
		{"POST", "/chats/1"}:         false,
		{"POST", "/chats/1/2/turns"}: false,
		{"POST", "/chats/1/turns/"}:  false,
		{"PUT", "/runs"}:             false,
		{"PUT", "/runs/1/2"}:         true,
		{"PUT", "/runs2"}:            false,
		{"POST", "/"}:                true,
	} {
		if got := patterns.Match(request[0], request[1]); got != want {
			t.Errorf("%v: got %t", request, got)
		}
	}
	for _, bad := range []string{"/chats", "POST /chats", "post:/chats", "POST:/chats/{id}", "POST:/a*", "POST:/**/a"} {
		if (Patterns{bad}).Validate() == nil {
			t.Errorf("%q is accepted", bad)
		}
	}
}
