// SPDX-License-Identifier: Apache-2.0

package fsm

import (
	"bytes"
	"compress/gzip"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"hash/crc32"
	"io"
	"math"
	"os"
	"path/filepath"
	"testing"

	bolt "go.etcd.io/bbolt"

	"github.com/hastate/hastate/internal/state"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// oldFile is a copy of a file of testdata.
func oldFile(t *testing.T, name string) string {
	t.Helper()
	f, err := os.Open(filepath.Join("testdata", name))
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	r, err := gzip.NewReader(f)
	if err != nil {
		t.Fatal(err)
	}
	b, err := io.ReadAll(r)
	if err != nil {
		t.Fatal(err)
	}
	path := filepath.Join(t.TempDir(), "state.db")
	if err := os.WriteFile(path, b, 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

// TestOldFilesAreUpgraded: the state is the same, in a file of today's format.
func TestOldFilesAreUpgraded(t *testing.T) {
	for _, old := range []struct {
		name string
		// hash and applied are what the program that wrote the file said of it.
		hash    string
		applied uint64
	}{
		{"state.format3.db.gz", "e2e0fe6557b2ba6cf1ed4e53b9a1ce9c84407f41445ace9e92b6afa41d7a546a", 201},
		{"state.format4.db.gz", "10626db103798b71e96aa74d4150b710cc0775f3b918fb477a9cd4de3b9c64a8", 204},
		{"state.format5.db.gz", "e30f2de9a50433d185c7ca68983c6ac7987c2535ebf7146ae52bd9ac5633c31f", 128},
	} {
		t.Run(old.name, func(t *testing.T) {
			path := oldFile(t, old.name)
			for range 2 {
				m := open(t, quiet(path))
				sum := hashOf(t, m)
				if got := hex.EncodeToString(sum[:]); got != old.hash || m.Flushed() != old.applied {
					t.Errorf("hash %s at entry %d", got, m.Flushed())
				}
				closeMachine(t, m)
				if found, err := inspectFile(path, math.MaxInt64); err != nil || found.meta.version != formatVersion {
					t.Fatalf("%+v %v", found.meta, err)
				}
			}
			left, err := os.ReadDir(filepath.Dir(path))
			if err != nil || len(left) != 1 {
				t.Errorf("left: %v, %v", left, err)
			}
		})
	}
}

// TestAFileOfFormat1IsRead and has a tally afterwards.
func TestAFileOfFormat1IsRead(t *testing.T) {
	b, err := hex.DecodeString(metaOfFormat1)
	if err != nil {
		t.Fatal(err)
	}
	old, err := decodeMeta(b)
	if err != nil || old.applied != 1 || old.clusterID != "c1" || old.version != 1 {
		t.Fatalf("%+v %v", old, err)
	}
	path := oldFile(t, "state.format3.db.gz")
	db, err := bolt.Open(path, 0o600, nil)
	if err != nil {
		t.Fatal(err)
	}
	err = db.Update(func(tx *bolt.Tx) error { return tx.Bucket(bucketMeta).Put(keyMeta, b) })
	if err = errors.Join(err, db.Close()); err != nil {
		t.Fatal(err)
	}
	m := open(t, quiet(path))
	must(t, m, put("g", "s", "v"))
	closeMachine(t, m)
	found, err := inspectFile(path, math.MaxInt64)
	if err != nil ||
		found.meta.version != formatVersion ||
		found.meta.tally.records == 0 ||
		found.counts.Sessions["g"] != 201 {
		t.Fatalf("%+v %v", found.meta, err)
	}
}

// TestAFileOfFormat6IsRead and has a table of rollouts afterwards: nothing else is new in
// format 7.
func TestAFileOfFormat6IsRead(t *testing.T) {
	path := filepath.Join(t.TempDir(), "state.db")
	m := open(t, quiet(path))
	must(
		t,
		m,
		registerModel("m", "1", digestA),
		registerModel("m", "2", digestB),
		report("g", "n1"),
		wantModel("g", "1"),
		put("g", "s", "v"),
	)
	hash := hashOf(t, m)
	closeMachine(t, m)
	db, err := bolt.Open(path, 0o600, nil)
	if err != nil {
		t.Fatal(err)
	}
	err = db.Update(func(tx *bolt.Tx) error {
		b := bytes.Clone(tx.Bucket(bucketMeta).Get(keyMeta))
		body := b[:len(b)-4]
		binary.BigEndian.PutUint32(body[len(metaMagic):], 6)
		b = binary.BigEndian.AppendUint32(body, crc32.Checksum(body, castagnoli))
		return errors.Join(tx.DeleteBucket(bucketNames[state.TableRollouts]), tx.Bucket(bucketMeta).Put(keyMeta, b))
	})
	if err = errors.Join(err, db.Close()); err != nil {
		t.Fatal(err)
	}
	if found, err := inspectFile(path, math.MaxInt64); err != nil || found.meta.version != 6 {
		t.Fatalf("%+v %v", found.meta, err)
	}
	m = open(t, quiet(path))
	if hashOf(t, m) != hash {
		t.Error("the state is another one")
	}
	must(t, m, cmdStart("g", "2"))
	closeMachine(t, m)
	m = open(t, quiet(path))
	defer closeMachine(t, m)
	if len(m.Rollouts()) != 1 {
		t.Error("the rollout is lost")
	}
}

// The fixture has a record in every table, and every kind of record of feature level 2.
func TestFormat8Fixture(t *testing.T) {
	path := oldFile(t, "state.format8.db.gz")
	m := open(t, quiet(path))
	checkLevel2State(t, m, 5)
	sum := hashOf(t, m)
	got := hex.EncodeToString(sum[:])
	if got != "3acfce64089172bc01d60b38ea971c97082c356fd6f14f3080501c30a02cd172" || len(m.Rollouts()) != 1 {
		t.Errorf("hash %s, rollouts %v", got, m.Rollouts())
	}
	must(t, m, audit(&pb.AuditEntry{}))
	if page, _ := m.Audit(AuditQuery{}); len(page) != 2 || page[0].GetNumber() != 2 {
		t.Errorf("audit trail %v", page)
	}
	closeMachine(t, m)
	if v := fileVersion(t, path); v < 8 {
		t.Errorf("format %d", v)
	}
}
