// SPDX-License-Identifier: Apache-2.0

package main

import (
	"testing"

	"github.com/hastate/hastate/bench/failover"
)

func TestGateFailures(t *testing.T) {
	for name, fails := range map[string]bool{"host-hung": true, "haproxy-host-hung": false} {
		if err := gateFailures(map[string]failover.Served{"rollout": {Requests: 9}, name: {Failed: 1}}); (err != nil) != fails {
			t.Errorf("%s: %v", name, err)
		}
	}
}
