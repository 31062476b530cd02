// SPDX-License-Identifier: Apache-2.0

package serverside

import "testing"

func TestInherited_BesideNewRequests(t *testing.T) {
	backlog := InstanceStatus{Steps: 7, Running: 4, Queued: 36}
	var estimate inherited
	estimate.observe(backlog, 2)
	if estimate.atMost != 38 || estimate.queued != 36 {
		t.Errorf("beside two new requests: %+v", estimate)
	}

	// These may have replaced the old ones, or may not be in the gauges yet.
	estimate.observe(backlog, 40)
	if estimate.atMost != 38 || estimate.queued != 0 {
		t.Errorf("beside a new backlog: %+v", estimate)
	}
}
