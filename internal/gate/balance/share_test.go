// SPDX-License-Identifier: Apache-2.0

package balance

import "testing"

func TestBelowShare(t *testing.T) {
	const window = 30
	for name, c := range map[string]struct {
		report  Report
		clients int
		share   int
	}{
		"two clients beside one":  {Report{Others: 1, OtherClients: 1}, 2, 20},
		"one client beside two":   {Report{Others: 1, OtherClients: 2}, 1, 10},
		"more clients than slots": {Report{Others: 1, OtherClients: 99}, 1, 1},
	} {
		if !c.report.BelowShare(c.share-1, c.clients, window) || c.report.BelowShare(c.share, c.clients, window) {
			t.Errorf("%s: the share is not %d", name, c.share)
		}
	}
}
