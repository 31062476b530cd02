// SPDX-License-Identifier: Apache-2.0

package problem

import "testing"

func TestStableText(t *testing.T) {
	for _, c := range []struct {
		first  string
		second string
		same   bool
	}{
		{"n1: 300 log entries behind", "n1: 4000 log entries behind", true},
		{"stalled for 59.5s: 1.5 GiB, 3% free", "stalled for 1h2m3s: 900 MiB, 2% free", true},
		{"n1 is not ready (down): check it", "n1 is not ready (loading): check it", true},
		{"member n3 does not respond to n1: check it", "member n3 does not respond to n2: check it", true},
		{"n1: 300 log entries behind", "n2: 300 log entries behind", false},
		{"host 10.0.0.1, with 2 servers", "host 10.0.0.2, with 2 servers", false},
		{"group 7b has no primary", "group 8b has no primary", false},
	} {
		if (stableText(c.first) == stableText(c.second)) != c.same {
			t.Errorf("%+v: the keys are %q and %q", c, stableText(c.first), stableText(c.second))
		}
	}
}
