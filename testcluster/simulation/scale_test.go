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
func largePool(servers, turns int) *scenario {
	const applications, slots = 4, 8
	d := dice{rand.New(rand.NewPCG(1, 0))}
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

func TestLargePool_FirstTokensAreAsFastAsInASmallOne(t *testing.T) {
	p99 := func(servers int) time.Duration {
		r := throughGates(t, largePool(servers, exhaustive.Pick(4, 6)))
		var waits []time.Duration
		for id, result := range r.results {
			if c := result.calls[0]; c.err != nil {
				t.Fatalf("job %d: %v", id, c.err)
			} else if c.began > s { // all clients start at once, with nothing cached
				waits = append(waits, c.firstToken-c.began)
			}
		}
		slices.Sort(waits)
		t.Logf("%d servers, %d requests: "+
			"the first token takes %v at the median, %v at the 90th percentile and %v at the 99th",
			servers, len(waits), waits[len(waits)/2], waits[len(waits)*9/10], waits[len(waits)*99/100])
		return waits[len(waits)*99/100]
	}
	small, large := p99(8), p99(exhaustive.Pick(24, 128))
	if large > small*3/2 {
		t.Errorf("%v is more than 1.5 times %v", large, small)
	}
}
