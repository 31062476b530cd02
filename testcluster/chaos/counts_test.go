// SPDX-License-Identifier: Apache-2.0

package main

import "testing"

func TestOutcomes_AccountsFor(t *testing.T) {
	seen := outcomes{Complete: 100, Failed: 5}
	atRisk := outcomes{Complete: 10}
	for counted, want := range map[outcomes]bool{
		{100, 5}: true,
		{90, 5}:  true,
		{89, 5}:  false,
		{101, 5}: false,
		{100, 4}: false,
		{99, 6}:  false,
	} {
		if got := counted.accountsFor(seen, atRisk); got != want {
			t.Errorf("%+v: got %v", counted, got)
		}
	}
}
