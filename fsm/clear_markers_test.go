// SPDX-License-Identifier: Apache-2.0

package fsm

import (
	"path/filepath"
	"testing"
)

func TestHasClearMarkers(t *testing.T) {
	const marker = ClearMarkerPrefix + "generation"
	opts := quiet(filepath.Join(t.TempDir(), "state.db"))
	m := open(t, opts)
	defer func() { closeMachine(t, m) }()
	check := func(step string, want bool) {
		t.Helper()
		if got := m.HasClearMarkers(); got != want {
			t.Errorf("%s: got %t, want %t", step, got, want)
		}
		if len(m.index.order.leaves) > 0 {
			t.Errorf("%s: the keys were sorted", step)
		}
		flush(t, m)
		closeMachine(t, m)
		m = open(t, opts)
		if got := m.HasClearMarkers(); got != want {
			t.Errorf("%s, after a restart: got %t, want %t", step, got, want)
		}
	}
	must(t, m, put("a", "conv/chat", "v"), put("a", "not-"+marker, "v"))
	check("other sessions", false)
	must(t, m, put("a", marker, "v"), put("a", marker, "overwritten"), put("b", marker, "v"))
	check("two markers", true)
	must(t, m, sessions(opDelete(deletion("a", marker))), sessions(opDelete(deletion("a", "conv/chat"))))
	check("one deleted", true)
	must(t, m, put("b", marker, "overwritten"), sessions(opDelete(deletion("b", marker))))
	check("both deleted", false)
}
