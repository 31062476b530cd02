// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"reflect"
	"runtime"
	"slices"
	"strings"
	"testing"
)

// TestAllFeatures repeats other tests on gates that also route by model, store responses, and have a
// full buffer. None of that may change the outcome of a small request.
func TestAllFeatures(t *testing.T) {
	t.Parallel()
	for _, test := range []func(*testing.T){
		TestResend, TestResend_ServerError, TestResume, TestResume_AnyTail, TestResume_Unanswered, TestResume_OtherModelVersion,
		TestDrain_MovesStreams, TestDrain_MovesQueuedStream, TestDrain_FinishesInPlaceWithFallback, TestDrain_WithUnmovableRequest,
		TestRetry_OnlyWhatMayRunTwice, TestRetry_RefusedConnection, TestHold_UntilSomebodyServes,

		TestAPIKeys, TestAPIKeys_PrecedeHoldingAndFallback, TestProtect_UnguardedAndDeniedPaths, TestProtect_DenyListAlone,
		TestProtect_RefusesEverySpellingOfAnAdministrativePath, TestClientLimits_RefuseInTheCallersFormat, TestClientLimits_BodySize,
		TestFallback_StandbyServesWhileThePrimaryRefusesConnections, TestFallback_ARequestRunsOnAtMostTwoServers,
		TestFallback_AStreamResumesOnAStandby, TestFallback_AfterTheURLFailsTheRequestWaitsForAPrimary,
		TestBalance_LeavesAHungHost, TestInspect_SessionRequestsAreNotBalanced,
	} {
		name := runtime.FuncForPC(reflect.ValueOf(test).Pointer()).Name()
		t.Run(name[strings.LastIndex(name, ".Test")+len(".Test"):], test)
	}
}

func withAllFeatures(t testing.TB) bool {
	t.Helper()
	return strings.HasPrefix(t.Name(), "TestAllFeatures/")
}

// addAllFeatures puts a route for any model, with the same options, before each route.
func addAllFeatures(t testing.TB, c *Config) {
	t.Helper()
	withStore(t)(c)
	c.Limits.KeptBytes = 1
	routes := append(slices.Clone(c.Routes), c.defaultRoute(groupOf(*c)))
	last := &routes[len(routes)-1]
	last.Warm, last.Fallback, last.Balance = c.Warm, c.Fallback, c.Balance
	c.Routes, c.Warm, c.Fallback, c.Balance, c.Clients, c.StoreResponses = nil, false, nil, "", nil, false
	for _, r := range routes {
		r.StoreResponses = !r.Standbys && !strings.Contains(t.Name(), "/Responses") // the store needs a cluster, see testcluster
		byModel := r
		byModel.Model = "*"
		c.Routes = append(c.Routes, byModel, r)
	}
}
