// SPDX-License-Identifier: Apache-2.0

package gatetest

import (
	"cmp"
	"reflect"
	"runtime"
	"slices"
	"strings"
	"testing"

	"github.com/hastate/hastate/internal/gate/proxy"
)

// RunWithAllFeatures is the body of a TestAllFeatures. It repeats other tests on gates that also
// route by model, store responses, and have a full buffer. None of that may change the outcome of a
// small request.
func RunWithAllFeatures(t *testing.T, tests ...func(*testing.T)) {
	t.Helper()
	for _, test := range tests {
		function := runtime.FuncForPC(reflect.ValueOf(test).Pointer()).Name()
		_, name, _ := strings.Cut(function, ".Test")
		t.Run(name, test)
	}
}

// WithAllFeatures reports whether a test runs as a part of TestAllFeatures.
func WithAllFeatures(t testing.TB) bool {
	t.Helper()
	return strings.HasPrefix(t.Name(), "TestAllFeatures/")
}

// addAllFeatures puts a route for any model, with the same options, before each route.
func addAllFeatures(t testing.TB, c *proxy.Config) {
	t.Helper()
	WithStore(t)(c)
	c.Limits.KeptBytes = 1

	// The options of the default route move to a route of their own.
	routes := append(slices.Clone(c.Routes), proxy.Route{
		Group:    cmp.Or(c.Group, "default"),
		Resume:   c.Resume,
		Clients:  c.Clients,
		Protect:  c.Protect,
		Warm:     c.Warm,
		Fallback: c.Fallback,
		Balance:  c.Balance,
	})
	c.Routes = nil
	c.Clients = nil
	c.Warm = false
	c.Fallback = nil
	c.Balance = ""
	c.StoreResponses = false

	// A request that uses the store needs a cluster. Package testcluster has those tests.
	usesStore := strings.Contains(t.Name(), "/Responses")
	for _, route := range routes {
		route.StoreResponses = !route.Standbys && !usesStore
		byModel := route
		byModel.Model = "*"
		c.Routes = append(c.Routes, byModel, route)
	}
}
