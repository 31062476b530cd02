// SPDX-License-Identifier: Apache-2.0

package gate_test

import (
	"testing"

	"github.com/hastate/hastate/gate/internal/gatetest"
)

func TestAllFeatures(t *testing.T) {
	gatetest.RunWithAllFeatures(t,
		TestAPIKeys,
		TestAPIKeys_PrecedeHoldingAndFallback,
		TestProtect_UnguardedAndDeniedPaths,
		TestProtect_DenyListAlone,
		TestProtect_RefusesEverySpellingOfAnAdministrativePath,
		TestClientLimits_RefuseInTheCallersFormat,
		TestClientLimits_BodySize,
		TestInspect_SessionRequestsAreNotBalanced,
	)
}
