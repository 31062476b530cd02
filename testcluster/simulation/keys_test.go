// SPDX-License-Identifier: Apache-2.0

package simulation

import (
	"fmt"
	"os"
	"strings"
	"time"
)

var keyNames = []string{"alice", "bob", "carol"}

func secret(key string) string { return "key-of-" + key + "-0123456789abcdef" }

// keyLimits are the limits of a key, which each gate counts for its own clients.
type keyLimits struct {
	// concurrent is 0 for no limit.
	concurrent int
	// exactRate allows the key only as many requests in a day as it has jobs.
	exactRate bool
}

// drawLimits gives the first client's key limits that it just fits, or one that it exceeds.
func (sc *scenario) drawLimits(d dice) {
	first := sc.clients[0]
	sc.limits = map[string]keyLimits{first.key: pick(d,
		keyLimits{concurrent: first.concurrency},
		keyLimits{concurrent: max(1, first.concurrency/2)},
		keyLimits{exactRate: true},
	)}
}

func (sc *scenario) writeKeys(path string) {
	var file strings.Builder
	for _, key := range keyNames {
		fmt.Fprintf(&file, "%s: %s", key, secret(key))
		if limit := sc.limits[key].concurrent; limit > 0 {
			fmt.Fprintf(&file, " concurrent=%d", limit)
		}
		if sc.limits[key].exactRate {
			fmt.Fprintf(&file, " rate=%d/day", len(sc.jobsOf(key)))
		}
		file.WriteString("\n")
	}
	must(os.WriteFile(path, []byte(file.String()), 0o600))
}

func (sc *scenario) jobsOf(key string) (ids []int) {
	for _, c := range sc.clients {
		if c.key == key {
			ids = append(ids, c.jobs...)
		}
	}
	return ids
}

// countSiblings counts the other jobs that match, of those with the same key and gate as one job.
func (r *run) countSiblings(id int, match func(*result) bool) (count int) {
	own := r.clientOf(id)
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, other := range r.jobsOf(own.key) {
		if other != id && r.clientOf(other).site == own.site && match(&r.results[other]) {
			count++
		}
	}
	return count
}

// twinRefuses enforces the limit of concurrent requests, so that the twin has the same load.
func (r *run) twinRefuses(id int) bool {
	limit := r.limits[r.clientOf(id).key].concurrent
	return limit > 0 && r.countSiblings(id, func(other *result) bool { return other.pending }) >= limit
}

// atLimit reports whether it was right to refuse a job that was sent at a time. It never is after a
// server has had the job.
func (r *run) atLimit(id int, sent time.Duration) bool {
	limit := r.limits[r.clientOf(id).key].concurrent
	var admitted bool
	r.change(func() { admitted = r.results[id].delivery.reached && !r.isTwin })
	overlaps := func(other *result) bool { return other.pending || other.lastEnded >= sent }
	return limit > 0 && !admitted && r.countSiblings(id, overlaps) >= limit
}
