// SPDX-License-Identifier: Apache-2.0

package gatetest

import (
	"net/http"
	"testing"
	"testing/synctest"

	"github.com/hastate/hastate/internal/gate/proxy"
)

// Step is one of the ways from a client to the primary's instance.
type Step struct {
	name string
	// beside is set if the client uses the gate beside the primary.
	beside bool
	// pooled is set if the gates already have connections.
	pooled bool
}

var steps = []Step{
	{name: "beside", beside: true},
	{name: "beside, at once", beside: true, pooled: true},
	{name: "through another gate"},
	{name: "through another gate, at once", pooled: true},
}

// EachStep runs a test in fake time, through one gate and through two, with new and with pooled
// connections.
func EachStep(t *testing.T, test func(t *testing.T, step Step)) {
	t.Helper()
	for _, step := range steps {
		t.Run(step.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { test(t, step) })
		})
	}
}

// Start returns the primary n1, which serves under epoch 7, and the node whose gate the client
// uses.
func (s Step) Start(t *testing.T, handler http.Handler, change ...func(*proxy.Config)) (primary, entry *Node) {
	t.Helper()
	w := NewWorld(t)
	primary = w.Add("n1", handler, change...)
	if s.pooled {
		primary.ConnectInstance(t)
	}
	entry = primary
	if !s.beside {
		entry = w.Add("n2", nil, change...)
		if s.pooled {
			entry.ConnectPeer(t, primary.ID)
		}
	}
	w.Serve(primary, 7)
	return primary, entry
}

// TwoSteps is EachStep and Start, for a handler that shares no channel with its test.
func TwoSteps(
	t *testing.T,
	handler http.Handler,
	test func(t *testing.T, primary, entry *Node),
	change ...func(*proxy.Config),
) {
	t.Helper()
	EachStep(t, func(t *testing.T, step Step) {
		t.Helper()
		primary, entry := step.Start(t, handler, change...)
		test(t, primary, entry)
	})
}
