// SPDX-License-Identifier: Apache-2.0

package backup

import (
	"io"
	"testing"
	"testing/synctest"
	"time"
)

func TestYieldingWriter_SlowsDownOnlyWhileClientsWrite(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var index uint64
		w := newYieldingWriter(t.Context(), io.Discard, func() (uint64, uint64) { return index, 1 })
		part := make([]byte, busyBurst/4)
		timeOf := func(entriesPerPart uint64) time.Duration {
			began := time.Now()
			for range (busyBurst + busyRate) / len(part) {
				index += entriesPerPart
				if _, err := w.Write(part); err != nil {
					t.Fatal(err)
				}
			}
			return time.Since(began).Round(time.Millisecond)
		}

		if took := timeOf(0); took != 0 {
			t.Errorf("the archive of an idle store took %v", took)
		}
		if took := timeOf(1); took != time.Second {
			t.Errorf("one burst and the bytes of one second took %v", took)
		}
		if took := timeOf(0); took > 2*busyTime {
			t.Errorf("after the last write, the archive took %v", took)
		}
	})
}
