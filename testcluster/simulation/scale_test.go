// SPDX-License-Identifier: Apache-2.0

package simulation

import (
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/hastate/hastate/internal/testutil/exhaustive"
)

// largePool has chats from four applications that fill four fifths of the slots. Half of them have
// long prompts.
func largePool(seed uint64, servers, turns int) *scenario {
	const applications, slots = 4, 8
	d := dice{rand.New(rand.NewPCG(seed, 0))}
	sc := &scenario{engine: engineSpec{slots: slots, step: 250 * ms}, sites: []site{{member: -1}}}
	for i := range servers {
		sc.hosts = append(sc.hosts, i/8)
	}
	for i := range applications {
		c := client{
			name:        "chats",
			key:         "alice",
			site:        len(sc.sites),
			concurrency: servers * slots * 4 / 5 / applications,
		}
		sc.sites = append(sc.sites, site{delay: ms})
		sc.add(d, c, turns*c.concurrency, job{tokens: 12, stream: true, conversation: i % 2})
	}
	return sc
}

// firstTokenWaits returns how long each request of a scenario waits, once the caches are filled.
func firstTokenWaits(t *testing.T, sc *scenario) (waits []time.Duration) {
	t.Helper()
	for id, result := range throughGates(t, sc).results {
		c := result.calls[0]
		if c.err != nil {
			t.Fatalf("job %d: %v", id, c.err)
		}
		if c.began > s { // all clients start at once, with nothing cached
			waits = append(waits, c.firstToken-c.began)
		}
	}
	return waits
}

// The same servers form one pool, or many small ones. One small pool has too few requests for a 99th
// percentile.
func TestLargePool_FirstTokensAreAsFastAsInASmallOne(t *testing.T) {
	servers := exhaustive.Pick(24, 128)
	p99 := func(poolSize int) time.Duration {
		var waits []time.Duration
		for pool := range uint64(servers / poolSize) {
			waits = append(waits, firstTokenWaits(t, largePool(1+pool, poolSize, exhaustive.Pick(4, 6)))...)
		}
		slices.Sort(waits)
		t.Logf("pools of %d servers, %d requests: "+
			"the first token takes %v at the median, %v at the 90th percentile and %v at the 99th",
			poolSize, len(waits), waits[len(waits)/2], waits[len(waits)*9/10], waits[len(waits)*99/100])
		return waits[len(waits)*99/100]
	}
	small, large := p99(8), p99(servers)
	if large > small*3/2 {
		t.Errorf("%v is more than 1.5 times %v", large, small)
	}
}
