// SPDX-License-Identifier: Apache-2.0

package logstore

import (
	"testing"

	"github.com/hastate/hastate/internal/storage/seglog"
)

func TestVolume(t *testing.T) {
	var v volume
	for i := range uint64(100) {
		v.add(i+1, volumeStep)
	}
	want := func(what string, bytes int64, size int64, below uint64) {
		t.Helper()
		if v.bytes() != bytes*volumeStep || v.below(size*volumeStep) != below {
			t.Errorf("%s: %d bytes, %d below %d steps; want %d steps, %d",
				what, v.bytes(), v.below(size*volumeStep), size, bytes, below)
		}
	}
	want("full", 100, 30, 70)
	want("all of it", 100, 100, 0)
	v.drop(40)
	want("without the front", 60, 30, 70)
	want("more than there is", 60, 61, 0)
	// Entries 91 and above are written anew, twice as large.
	for i := range uint64(10) {
		v.add(91+i, 2*volumeStep)
	}
	want("with another end", 70, 30, 80)
	v.drop(100)
	if v.bytes() != 0 {
		t.Errorf("an empty log has %d bytes", v.bytes())
	}
}

func TestVolume_Assumed(t *testing.T) {
	var v volume
	v.assume(nil, 100*volumeStep)
	if v.bytes() != 0 {
		t.Errorf("a log without entries has %d bytes", v.bytes())
	}
	v.assume(seglog.IndexSet{{First: 1001, Last: 2000}}, 100*volumeStep)
	if got := v.below(25 * volumeStep); v.bytes() != 100*volumeStep || got < 1730 || got > 1750 {
		t.Errorf("%d bytes, a quarter above %d", v.bytes(), got)
	}
	v.drop(2000)
	if v.bytes() != 0 {
		t.Errorf("%d bytes are left", v.bytes())
	}
}
