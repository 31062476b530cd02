// SPDX-License-Identifier: Apache-2.0

package clientside_test

import (
	"testing"

	"github.com/hastate/hastate/internal/testutil/gatetest"
)

func TestAllFeatures(t *testing.T) {
	gatetest.RunWithAllFeatures(t,
		TestResend,
		TestResend_ServerError,
		TestResume,
		TestResume_AnyTail,
		TestResume_Unanswered,
		TestResume_OtherModelVersion,
		TestRetry_OnlyWhatMayRunTwice,
		TestRetry_RefusedConnection,
		TestHold_UntilSomebodyServes,
		TestFallback_StandbyServesWhileThePrimaryRefusesConnections,
		TestFallback_ARequestThatCrashesServersEnds,
		TestFallback_AStreamResumesOnAStandby,
		TestFallback_AfterTheURLFailsTheRequestWaitsForAPrimary,
		TestBalance_LeavesAHungHost,
	)
}
