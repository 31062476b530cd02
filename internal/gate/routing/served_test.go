// SPDX-License-Identifier: Apache-2.0

package routing

import "testing"

func TestServed_MatchesAVersionAfterItsRegistration(t *testing.T) {
	unregistered := Served{Version: "m:v1", Label: "m:v1"}
	registered := Served{Version: "sha256:1", Label: "m:v1"}
	for name, c := range map[string]struct {
		first, second Served
		want          bool
	}{
		"the same version": {unregistered, registered, true},
		"another version":  {unregistered, Served{Version: "sha256:2", Label: "m:v2"}, false},
		"another digest":   {registered, Served{Version: "sha256:2", Label: "m:v1"}, false},
		"an unknown one":   {Served{}, Served{Version: "sha256:1"}, false},
	} {
		if c.first.Matches(c.second) != c.want || c.second.Matches(c.first) != c.want {
			t.Errorf("%s: want %v in both directions", name, c.want)
		}
	}
}
