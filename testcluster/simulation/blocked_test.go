// SPDX-License-Identifier: Apache-2.0

package simulation

import (
	"math/rand/v2"
	"testing"
)

// An application gate that has slept is refused by every member, until it has a new pass. Servers
// that block while they work then miss the health check that precedes a retry.
func TestBlockedServers_TakeRequestsThatTheirGatesHadRefused(t *testing.T) {
	sleeper := site{delay: 2 * ms, outages: []outage{{kind: asleep, at: 4 * s, length: 25 * s}}}
	sc := &scenario{
		hosts:  []int{0, 0, 1, 1},
		engine: engineSpec{kind: serialServer, slots: 1, step: s, restart: 4 * s},
		sites:  []site{{member: -1}, sleeper},
	}
	batch := client{name: "embeddings", key: "alice", site: 1, concurrency: 128}
	sc.add(dice{rand.New(rand.NewPCG(1, 0))}, batch, 384, job{tokens: 1, vector: true})

	r := throughGates(t, sc)
	for id, result := range r.results {
		if err := result.calls[0].err; err != nil {
			t.Fatalf("job %d: %v", id, err)
		}
	}
}
