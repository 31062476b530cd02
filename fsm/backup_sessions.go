// SPDX-License-Identifier: Apache-2.0

package fsm

import (
	"maps"
	"slices"
	"strings"
	"sync"

	"github.com/hastate/hastate/internal/security/auth"
	"github.com/hastate/hastate/internal/state"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// eachSession calls visit with the backup's sessions whose keys have a prefix, in the file's order.
func (r *rebase) eachSession(prefix string, visit func(key string, x *pb.Session)) error {
	end := string(numberBytes(r.meta.nextBlock))
	return r.tx.Bucket(bucketNames[state.TableSessions]).ForEach(func(number, block []byte) error {
		if string(number) >= end {
			return nil // an unfinished flush has left it
		}
		var failed error
		err := eachHead(number, block, int64(len(block)), func(f *foundHead) {
			key := string(f.key)
			if failed != nil || !strings.HasPrefix(key, prefix) {
				return
			}
			if n := r.index.find(key); n == 0 || r.index.at(n).place != f.place {
				return // it was deleted or written again
			}
			var x *pb.Session
			x, failed = f.readFrom(number, block, key)
			if failed == nil {
				visit(key, x)
			}
		})
		if err != nil {
			return err
		}
		return failed
	})
}

// archivedFleetRecords returns the backup's sessions of auth.FleetGroup by their IDs.
func (r *rebase) archivedFleetRecords() (map[string]*pb.Session, error) {
	records := map[string]*pb.Session{}
	err := r.eachSession(state.PairKey(auth.FleetGroup, ""), func(_ string, x *pb.Session) { records[x.GetId()] = x })
	return records, err
}

// writeSessions adds blocks with sessions by their keys. A nil session is deleted.
func (r *rebase) writeSessions(changes map[string]*pb.Session) error {
	if len(changes) == 0 {
		return nil
	}
	blocks := &journal{next: max(1, r.meta.nextBlock)}
	w := &journalWriter{
		before: blocks,
		next:   blocks,
		tally:  &tally{}, // finish counts when all is done
		index:  r.index,
		lock:   &sync.Mutex{},
		others: map[uint32]uint32{},
	}
	w.in(r.tx)
	for _, key := range slices.Sorted(maps.Keys(changes)) {
		n := r.index.find(key)
		if n == 0 {
			n = r.index.add(key)
		}
		w.entries = r.index.entries
		if err := w.set(w.placing(n), key, changes[key]); err != nil {
			return err
		}
	}
	err := w.end()
	r.meta.nextBlock = blocks.next
	return err
}
