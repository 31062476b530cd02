// SPDX-License-Identifier: Apache-2.0

//go:build linux

package install

import (
	"testing"
	"time"
)

func TestIsSlow(t *testing.T) {
	const ms = time.Millisecond
	for _, c := range []struct {
		former, now time.Duration
		slow        bool
	}{
		{20 * ms, 500 * ms, true},
		{2 * ms, 40 * ms, false}, // noise
		{time.Second, 2 * time.Second, false},
		{0, time.Hour, false},
	} {
		if isSlow(c.now, c.former) != c.slow {
			t.Errorf("%+v", c)
		}
	}
}

// TestFixture_DrainRecord reads the file of a host that is upgraded while it is drained.
func TestFixture_DrainRecord(t *testing.T) {
	var record drainRecord
	if err := readJSON("../../testutil/compat/testdata/drained/host.json", &record); err != nil {
		t.Fatal(err)
	}
	for unit, want := range map[Unit]time.Duration{HostUnit: 9950 * time.Microsecond, "chat-1": 1516 * time.Microsecond} {
		stored := record.Speeds[unit]
		if stored.Server == "" || stored.former(stored.Server) != want || stored.former("another command") != 0 {
			t.Errorf("%q: got %+v, want %v", unit, stored, want)
		}
	}
}
