// SPDX-License-Identifier: Apache-2.0

package proxy_test

import (
	"testing"

	"github.com/hastate/hastate/internal/testutil/gatetest"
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
