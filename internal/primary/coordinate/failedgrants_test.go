// SPDX-License-Identifier: Apache-2.0

package coordinate_test

import (
	"testing"
	"testing/synctest"
)

// The leader reaches the best candidate, which consents to every grant and can renew none.
func TestFailedGrants_AnotherCandidateIsTried(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cl := newCluster(t, "n1", "n2")
		cl.log.Cut("n1", true)
		cl.lead(1)
		cl.serves("n2")
		if h := cl.log.History("g", 5); len(h) != 3 || h[1].GetTo() != "n1" || h[2].GetTo() != "n1" {
			t.Errorf("history %v", h)
		}
	})
}
