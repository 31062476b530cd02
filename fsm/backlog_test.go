// SPDX-License-Identifier: Apache-2.0

package fsm

import (
	"testing"

	"pgregory.net/rapid"

	"github.com/hastate/hastate/internal/state"
)

// TestBacklog: it keeps the order wherever its first event is when it grows, and nothing that was
// dropped.
func TestBacklog(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		var b backlog
		var dropped, pushed uint64
		for _, push := range rapid.SliceOfN(rapid.Bool(), 50, 200).Draw(t, "push") {
			if push || dropped == pushed {
				pushed++
				b.push(&state.Event{Revision: pushed})
			} else {
				dropped++
				if b.drop() != dropped {
					t.Fatalf("another than %d was dropped", dropped)
				}
			}
			if b.n != int(pushed-dropped) || b.bytes != b.n*eventOverhead {
				t.Fatalf("%d events of %d bytes, want %d", b.n, b.bytes, pushed-dropped)
			}
			for i := range b.slots {
				if got := b.at(i).Revision; i < b.n && got != dropped+uint64(i)+1 || i >= b.n && got != 0 {
					t.Fatalf("revision %d at %d of %d, after %d were dropped", got, i, b.n, dropped)
				}
			}
		}
	})
}
