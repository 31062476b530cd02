// SPDX-License-Identifier: Apache-2.0

package main

import (
	"strings"
	"testing"
)

func TestDashboard_RefusesOtherAddresses(t *testing.T) {
	var stdout, stderr strings.Builder
	code := run(
		t.Context(),
		[]string{"dashboard", "--endpoints", newFakeNode().serve(t), "--listen", "7080"},
		nil,
		&stdout,
		&stderr,
	)
	if code != exitUsage || stdout.Len() > 0 || !strings.Contains(stderr.String(), "is not a loopback address") {
		t.Errorf("exit %d: %s%s", code, &stdout, &stderr)
	}
}
