// SPDX-License-Identifier: Apache-2.0

package fsm

import pb "github.com/hastate/hastate/proto/hastate/v1"

const (
	// prefetchCommands is how many commands are prefetched at a time: what they need must still be in the caches when their turn comes.
	prefetchCommands = 32
	// cachedEntries: an index of fewer stays in the processor's caches anyway.
	cachedEntries = 8 << 10
)

// prefetchPuts is prefetch for the commands that begin with a put.
func (x *index) prefetchPuts(commands []*pb.Command) {
	if x.used < cachedEntries || len(commands) < 2 {
		return
	}
	cells := make([]cell, 0, prefetchCommands)
	for _, cmd := range commands {
		if ops := cmd.GetSessions().GetOps(); len(ops) > 0 && ops[0].GetPut() != nil {
			s := ops[0].GetPut().GetSession()
			cells = append(cells, cell{hash: x.hash(pairKey(s.GetGroup(), s.GetId()))})
		}
	}
	x.prefetch(cells)
}

// prefetch brings into the processor's caches what is needed to find some hashes in an index that has entries. To find one session of a million waits for
// the memory three times, each after the other; in these loops the processor waits for many at once. It changes nothing in the index. Go has no
// instruction for that: the result, which means nothing, keeps the reads in the program.
//
//go:noinline
func (x *index) prefetch(cells []cell) (sum uint32) { //nolint:unparam // see above
	for _, c := range cells {
		if s := &x.shards[shardOf(c.hash)]; s.used > 0 {
			sum += s.cells[s.wrap(c.hash)].n
		}
	}
	for i, c := range cells {
		cells[i].n = x.shards[shardOf(c.hash)].find(c.hash, func(uint32) bool { return true })
	}
	for _, c := range cells { // Entry 0 is there, and has no name.
		e := x.at(c.n)
		sum += uint32(e.revision) + e.next // It may lie in two lines of the cache.
	}
	for _, c := range cells {
		if key := x.key(c.n); key != "" {
			sum += uint32(key[len(key)-1])
		}
	}
	return sum
}
