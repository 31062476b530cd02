// SPDX-License-Identifier: Apache-2.0

//go:build process

package main

import (
	"io"
	"testing"
	"time"

	"go.uber.org/goleak"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// TestSteady is a short run of a steady load. Whether something grows shows only after minutes: it
// is not asked.
func TestSteady(t *testing.T) {
	r, err := runSteady(
		t.Context(),
		options{steady: 8 * time.Second, rate: 100, profile: "lan", progress: io.Discard},
		t.TempDir(),
	)
	t.Logf("%+v, %v", r, err)
	if r.Acknowledged == 0 ||
		r.Expiring == 0 ||
		r.Reads == 0 ||
		r.Watched == 0 ||
		r.Clients == 0 ||
		r.Switchovers == 0 ||
		r.Transfers == 0 ||
		len(r.Growth) != len(figures) {
		t.Errorf("%+v", r)
	}
}
