// SPDX-License-Identifier: Apache-2.0

package fsm

import (
	"bytes"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"hash/crc32"
	"maps"
	"math"
	"os"
	"path/filepath"
	"reflect"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/hastate/hastate/internal/state"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// mapKV is the dumbest store.
type mapKV struct {
	records map[recordKey]proto.Message
	index   *index
}

func newMapKV() mapKV { return mapKV{map[recordKey]proto.Message{}, newIndex()} }

func (m mapKV) Get(t state.Table, key string) proto.Message { return m.records[recordKey{t, key}] }

func (m mapKV) Put(t state.Table, key string, rec proto.Message) { m.records[recordKey{t, key}] = rec }

func (m mapKV) Delete(t state.Table, key string) { delete(m.records, recordKey{t, key}) }

func (m mapKV) FindSession(key string) (n uint32, revision, created uint64) {
	return m.index.lookup(key)
}

func (m mapKV) ReadSession(n uint32) *pb.Session {
	x, _ := m.Get(state.TableSessions, m.index.key(n)).(*pb.Session)
	return x
}

func (m mapKV) SessionBytes(n uint32) int { return state.SessionBytes(m.ReadSession(n)) }

func (m mapKV) SetSession(n uint32, key string, x *pb.Session) {
	m.index.write(n, key, x)
	if x == nil {
		m.Delete(state.TableSessions, key)
		return
	}
	m.Put(state.TableSessions, key, x)
}

// FuzzEntry applies arbitrary entries to two states: they must agree, and the
// counts must be those of the records.
func FuzzEntry(f *testing.F) {
	for _, c := range goldenCommands() {
		b, err := proto.Marshal(&pb.Entry{WallUnixMs: 1, Commands: []*pb.Command{c}})
		if err != nil {
			f.Fatal(err)
		}
		f.Add(b)
	}
	f.Fuzz(func(t *testing.T, data []byte) {
		var encoded [2][]byte
		var stores [2]mapKV
		for i := range encoded {
			e, err := state.DecodeEntry(data)
			if err != nil {
				return
			}
			store := newMapKV()
			stores[i] = store
			s := state.New(store)
			for index := uint64(1); index < 4; index++ {
				for _, c := range e.GetCommands() {
					r := s.Apply(state.Env{Index: index, Wall: e.GetWallUnixMs()}, proto.CloneOf(c))
					b, err := state.EncodeRecord(r)
					if err != nil {
						t.Fatalf("result %v: %v", r, err)
					}
					encoded[i] = append(encoded[i], b...)
				}
			}
			var tables [state.TableCount]int
			want := map[string]indexed{}
			for k, rec := range store.records {
				tables[k.table]++
				if x, isSession := rec.(*pb.Session); isSession {
					want[k.key] = indexed{headOf(x), x.GetTtlMs() != 0}
				}
			}
			if got := knownSessions(store.index); !maps.Equal(got, want) {
				t.Fatalf("the index has %v, the records are %v", got, want)
			}
			if tables != s.Counts.Tables || uint64(len(s.Events)) != s.Revision {
				t.Fatalf("counts %v, records %v; revision %d, events %d",
					s.Counts.Tables, tables, s.Revision, len(s.Events))
			}
		}
		if !bytes.Equal(encoded[0], encoded[1]) {
			t.Fatal("the same entries gave different results")
		}
		for k, rec := range stores[0].records {
			other := stores[1].records[k]
			if other == nil || !proto.Equal(rec, other) {
				t.Fatalf("the same entries gave %v and %v", rec, other)
			}
			// What is stored can be stored: it is read back as it was.
			b, err := state.EncodeRecord(rec)
			if err != nil {
				t.Fatal(err)
			}
			if back, err := state.DecodeRecord(k.table, b); err != nil || !proto.Equal(back, rec) {
				t.Fatalf("%v is read back as %v, %v", rec, back, err)
			}
		}
	})
}

func FuzzClientRecord(f *testing.F) {
	f.Add(
		(&state.Writer{
			Number:     7,
			Name:       "w",
			AckedBelow: 2,
			HighestSeq: 5,
			Answered:   []state.Answer{{Seq: 2, Result: []byte{8, 1}}, {Seq: 5}},
		}).Encode(),
	)
	f.Add([]byte{})
	f.Fuzz(func(t *testing.T, data []byte) {
		w, err := state.DecodeWriter(data)
		if err != nil {
			return
		}
		again, err := state.DecodeWriter(w.Encode())
		if err != nil || !bytes.Equal(again.Encode(), w.Encode()) {
			t.Fatalf("%x is decoded as %+v, then as %+v, %v", data, w, again, err)
		}
	})
}

func FuzzRecord(f *testing.F) {
	f.Add(uint8(0), []byte("\n\x01g\x12\x01s"))
	f.Add(uint8(1), []byte{})
	f.Fuzz(func(t *testing.T, n uint8, data []byte) {
		rec, err := state.DecodeRecord(state.Table(n), data)
		if err != nil {
			return
		}
		b, err := state.EncodeRecord(rec)
		if err != nil {
			t.Fatal(err)
		}
		again, err := state.DecodeRecord(state.Table(n), b)
		if err != nil || !proto.Equal(rec, again) {
			t.Fatalf("%v was read back as %v, %v", rec, again, err)
		}
	})
}

func FuzzMeta(f *testing.F) {
	f.Add(
		(&meta{
			applied:            1,
			term:               2,
			revision:           3,
			clusterID:          "c",
			configuration:      []byte("x"),
			configurationIndex: 4,
		}).encode(),
	)
	f.Add([]byte(metaMagic))
	if old, err := hex.DecodeString(metaOfFormat1); err == nil {
		f.Add(old)
	}
	// The checksum keeps arbitrary bytes out: it is put right for half of them.
	f.Add(append([]byte("right"), (&meta{clusterID: "c"}).encode()...))
	f.Fuzz(func(t *testing.T, data []byte) {
		if body, asked := bytes.CutPrefix(data, []byte("right")); asked && len(body) >= sumBytes {
			body = body[:len(body)-sumBytes]
			data = binary.BigEndian.AppendUint32(bytes.Clone(body), crc32.Checksum(body, castagnoli))
		}
		m, err := decodeMeta(data)
		if err != nil {
			return
		}
		again, err := decodeMeta(m.encode())
		m.version = max(m.version, formatVersion) // older formats are upgraded
		if err != nil || !reflect.DeepEqual(again, m) {
			t.Fatalf("%+v was read back as %+v, %v", m, again, err)
		}
	})
}

// FuzzStored reads a value of the state file: what is accepted is what would be
// written at this place, and at no other.
func FuzzStored(f *testing.F) {
	f.Add(uint8(0), "g\x00s", sealed(state.TableSessions, "g\x00s", []byte("\n\x01g\x12\x01s")))
	f.Add(uint8(1), "g", []byte("abc"))
	f.Fuzz(func(t *testing.T, n uint8, key string, stored []byte) {
		v, err := unsealed(state.Table(n), key, stored)
		if err != nil {
			if !errors.Is(err, ErrDamaged) {
				t.Fatalf("it is not called damaged: %v", err)
			}
			v = stored
		} else if !bytes.Equal(sealed(state.Table(n), key, bytes.Clone(v)), stored) {
			t.Fatalf("%x is accepted and written otherwise", stored)
		}
		again := sealed(state.Table(n), key, bytes.Clone(v))
		if _, err := unsealed(state.Table(n)+1, key, again); err == nil {
			t.Fatal("it is accepted in another table")
		}
		if _, err := unsealed(state.Table(n), key+"x", again); err == nil {
			t.Fatal("it is accepted under another key")
		}
	})
}

// FuzzRestore restores damaged states, with a header and without, as snapshots and
// as backups: what is refused changes nothing and leaves nothing behind, what is
// taken is a state that was written, and goes on.
func FuzzRestore(f *testing.F) {
	good, states := aged(f)
	header := func(m meta) *pb.ArchiveHeader {
		return &pb.ArchiveHeader{
			ClusterId:  m.clusterID,
			Index:      m.applied,
			Term:       m.term,
			Revision:   m.revision,
			StateBytes: uint64(len(good)),
		}
	}
	path := filepath.Join(memoryDir(f), "good.db")
	if err := os.WriteFile(path, good, 0o600); err != nil {
		f.Fatal(err)
	}
	found, err := inspectFile(path, math.MaxInt64)
	if err != nil {
		f.Fatal(err)
	}
	for mode := range uint8(4) {
		f.Add(mode, []byte(nil), uint32(0))
		f.Add(mode, []byte{0, 0, 64, 10, 1}, uint32(0))
		f.Add(mode, []byte(nil), uint32(5000))
	}
	f.Fuzz(func(t *testing.T, mode uint8, damage []byte, cut uint32) {
		data := damagedCopy(good, damage, cut)
		var h *pb.ArchiveHeader
		if mode%4 > 0 {
			h = header(found.meta)
			h.Backup = mode%4 == 2
			h.StateBytes = uint64(len(data)) - uint64(mode/4)
		}
		dir := memoryDir(t)
		m := open(t, quiet(filepath.Join(dir, "state.db")))
		defer closeMachine(t, m)
		must(t, m, put("old", "s", "v"))
		before := hashOf(t, m)
		if err := restore(m, h, data); err != nil {
			if hashOf(t, m) != before {
				t.Fatal("a refused state has changed the old one")
			}
		} else if !h.GetBackup() {
			copyFile(t, filepath.Join(dir, "state.db"), filepath.Join(dir, "copy"))
			if _, known := states[dump(t, filepath.Join(dir, "copy"))]; !known {
				t.Fatal("the state is none that was written")
			}
		}
		if _, err := os.Stat(restorePath(filepath.Join(dir, "state.db"))); !errors.Is(err, os.ErrNotExist) {
			t.Fatalf("it leaves something behind: %v", err)
		}
		must(t, m, put("new", "s", "v"))
		flush(t, m)
	})
}
