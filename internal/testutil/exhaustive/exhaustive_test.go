// SPDX-License-Identifier: Apache-2.0

package exhaustive

import "testing"

func TestAmounts(t *testing.T) {
	for value, want := range map[string]int{"": 4, "ci": 40, "exhaustive": 400} {
		t.Setenv(Variable, value)
		if got := Sample(4, Pick(40, 400)); got != want {
			t.Errorf("%s=%s selects %d, want %d", Variable, value, got, want)
		}
	}
}

func TestUnknownAmountPanics(t *testing.T) {
	t.Setenv(Variable, "all")
	defer func() {
		if recover() == nil {
			t.Error("an unknown amount was accepted")
		}
	}()
	Sampling()
}
