// SPDX-License-Identifier: Apache-2.0

package fsm

import (
	"crypto/sha256"
	"encoding/binary"
	"hash"
	"maps"
	"math"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/hastate/hastate/internal/state"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// Hash is a digest over all records, the de-duplication windows and the cluster
// id, and the log entry that it is of. It is the same on all nodes at the same
// index, whatever each has flushed. It reads everything; others go on meanwhile.
func (m *Machine) Hash() (index uint64, sum [32]byte) {
	h := sha256.New()
	// The long part of it, while others go on in between.
	m.inOrder(func() {})
	v, end, err := m.snapshotView(func(v *view) {
		index = m.applied
		hashHead(h, m.state)
		m.index.arrange(math.MaxInt)
		v.index = m.index.copy()
	})
	if err != nil {
		m.haltOn(err)
		return 0, sum
	}
	err = hashTables(h, v)
	if e := end(); err == nil {
		err = e
	}
	if err != nil {
		m.haltOn(err)
		return 0, sum
	}
	copy(sum[:], h.Sum(nil))
	return index, sum
}

// hashHead covers what is kept beside the tables.
func hashHead(h hash.Hash, s *state.State) {
	hashBytes(h, []byte(s.ClusterID))
	h.Write(binary.BigEndian.AppendUint64(nil, s.Revision))
	h.Write(binary.BigEndian.AppendUint64(nil, s.Age))
	for _, n := range slices.Sorted(maps.Keys(s.Clients)) {
		hashBytes(h, s.Clients[n].Encode())
	}
}

func hashTables(h hash.Hash, v *view) error {
	for t := range state.TableCount {
		// Without a rollout the hash is that of programs that know none.
		begun := t < state.TableRollouts
		if begun {
			h.Write([]byte{byte(t)})
		}
		var bad error
		add := func(key string, rec proto.Message, err error) bool {
			if !begun {
				h.Write([]byte{byte(t)})
				begun = true
			}
			var b []byte
			if err == nil {
				b, err = state.EncodeRecord(rec)
			}
			if err != nil {
				bad = err
				return false
			}
			hashBytes(h, []byte(key))
			hashBytes(h, b)
			return true
		}
		if t == state.TableSessions {
			v.sessions("", func(key string, load func() (*pb.Session, error)) bool {
				x, err := load()
				return add(key, x, err)
			})
		} else {
			v.ascend(t, "", func(key string, load func() (proto.Message, error)) bool {
				rec, err := load()
				return add(key, rec, err)
			})
		}
		if bad != nil {
			return bad
		}
	}
	return nil
}

// hashBytes adds bytes so that they cannot run into the next ones.
func hashBytes(h hash.Hash, b []byte) {
	h.Write(binary.BigEndian.AppendUint64(nil, uint64(len(b))))
	h.Write(b)
}
