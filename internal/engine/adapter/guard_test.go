// SPDX-License-Identifier: Apache-2.0

package adapter

import (
	"fmt"
	"testing"

	"github.com/hastate/hastate/internal/base/proc"
)

// TestGuard_HookHangs: a hook that no signal ends holds up no call, and nobody starts another one
// beside it.
func TestGuard_HookHangs(t *testing.T) {
	g, ended := newGuard(), make(chan struct{})
	_, finish, err := g.promote(t.Context(), "g", 5)
	if err != nil {
		t.Fatal(err)
	}
	if err := finish(fmt.Errorf("promote hook: %w", &proc.HungError{Ended: ended})); err != nil {
		t.Fatal(err)
	}
	if len(g.turn) == 0 {
		t.Fatal("another hook may be started")
	}
	close(ended)
	demoted, err := g.demote(t.Context(), "g", 5)
	if err != nil {
		t.Fatal(err)
	}
	demoted(nil)
}
