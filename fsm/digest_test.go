// SPDX-License-Identifier: Apache-2.0

package fsm

import (
	"fmt"
	"testing"

	"github.com/hashicorp/raft"

	"github.com/hastate/hastate/internal/testutil/statetest"
)

// checkpointNow takes a checkpoint at the next entry.
func checkpointNow(t *testing.T, m *Machine) *Checkpoint {
	t.Helper()
	applied, term := m.Applied()
	c := m.ExpectCheckpoint(applied)
	t.Cleanup(func() {
		if err := c.Close(); err != nil {
			t.Error(err)
		}
	})
	m.Apply(&raft.Log{Index: applied + 1, Term: term})
	return c
}

func TestDigest_IsOfTheAgreedEntry(t *testing.T) {
	digest := func(value string, flush bool) Digest {
		m := newMachine(t)
		for i := range 2 * chunkEntries {
			statetest.Must(t, m, statetest.Put("g", fmt.Sprint(i), "v"))
			if flush && i == chunkEntries {
				if err := m.flush(); err != nil {
					t.Fatal(err)
				}
			}
		}
		statetest.Must(t, m, statetest.Put("g", "7", value))
		c := checkpointNow(t, m)

		// Neither later entries nor their flush count.
		if flush {
			statetest.Must(t, m, statetest.Put("g", "8", "later"), statetest.Put("g", "new", "later"))
			if err := m.flush(); err != nil {
				t.Fatal(err)
			}
		}
		d, err := c.Digest(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		return d
	}
	want := digest("first", false)
	if got := digest("first", true); got != want {
		t.Errorf("equal states have the digests %x and %x", got, want)
	}
	if got := digest("other", false); got.Index != want.Index || got.Sum == want.Sum {
		t.Errorf("another value gives %x, against %x", got, want)
	}
}

// BenchmarkCheckpoint reports for how long a checkpoint holds up the log, and what its digest takes.
func BenchmarkCheckpoint(b *testing.B) {
	m := open(b, Options{Path: b.TempDir() + "/state.db"})
	defer func() { _ = m.Close() }()
	for i := range 1_000_000 {
		statetest.Must(b, m, statetest.Put("g", fmt.Sprint(i), string(make([]byte, 256))))
	}
	for b.Loop() {
		applied, term := m.Applied()
		c := m.ExpectCheckpoint(applied)
		before := b.Elapsed()
		m.Apply(&raft.Log{Index: applied + 1, Term: term})
		b.ReportMetric(float64((b.Elapsed() - before).Milliseconds()), "held-ms")
		if _, err := c.Digest(b.Context()); err != nil {
			b.Fatal(err)
		}
	}
}
