// SPDX-License-Identifier: Apache-2.0

package seglog

import (
	"bytes"
	"os"
	"path/filepath"
	"testing"

	"github.com/hashicorp/raft"
	"golang.org/x/sys/unix"

	"github.com/hastate/hastate/internal/testutil/exhaustive"
)

// TestDirect_IsDurable: without the flag a write returns when the disk has it in its cache.
func TestDirect_IsDurable(t *testing.T) {
	s, err := createSegment(t.TempDir(), 1, minSegmentBytes)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = s.close() }()
	if s.direct == nil {
		t.Skip("this file system has no direct writes")
	}
	flags, err := unix.FcntlInt(s.direct.Fd(), unix.F_GETFL, 0)
	if err != nil {
		t.Fatal(err)
	}
	if flags&unix.O_DSYNC == 0 {
		t.Error("direct writes are not synced")
	}
}

// TestDirect_NotInUserSpace: what a file system there acknowledges may be in its memory.
func TestDirect_NotInUserSpace(t *testing.T) {
	if keepsDSync(&unix.Statfs_t{Type: unix.FUSE_SUPER_MAGIC}) {
		t.Error("FUSE is relied on for O_DSYNC")
	}
	if !keepsDSync(&unix.Statfs_t{Type: unix.EXT4_SUPER_MAGIC}) {
		t.Error("ext4 is not")
	}
}

// TestBlocks_KeepWhatIsThere writes sectors one after the other, as in a file that was used
// before, and goes on in the middle of a block as after a start.
func TestBlocks_KeepWhatIsThere(t *testing.T) {
	t.Parallel()
	rnd := exhaustive.Pick(fixedSeed(), seeded(t))
	path := filepath.Join(t.TempDir(), "file")
	if err := os.WriteFile(path, bytes.Repeat([]byte{0xff}, 16<<20), fileMode); err != nil {
		t.Fatal(err)
	}
	f, err := os.OpenFile(path, os.O_RDWR, fileMode)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = f.Close() }()
	var b blocks
	var want []byte
	for i := range exhaustive.Pick(55, 200) {
		n := 1 + rnd.IntN(20)
		if i%50 == 49 {
			n = maxKeptBytes/sectorBytes + rnd.IntN(20)
		}
		sectors := make([]byte, n*sectorBytes)
		for j := range sectors {
			sectors[j] = byte(rnd.Uint32())
		}
		if len(want)+len(sectors) > 15<<20 {
			break
		}
		if err := b.write(f, sectors, int64(len(want))); err != nil {
			t.Fatal(err)
		}
		want = append(want, sectors...)
		got, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		if !bytes.HasPrefix(got, want) {
			t.Fatalf("append %d has changed what was there, or is not there", i)
		}
		if len(b.buf) > maxKeptBytes {
			t.Fatalf("%d bytes of memory are kept", len(b.buf))
		}
		if rnd.IntN(5) == 0 {
			b = blocks{}
			b.begin(got, uint32(len(want)/sectorBytes))
		}
	}
}

// TestDirect_RefusedWhenWritten: some file systems open a file for direct writes, and read it, and
// take no such write.
func TestDirect_RefusedWhenWritten(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "log")
	l := open(t, dir)
	cached(l)
	refuses, err := os.OpenFile("/proc/self/oom_score_adj", os.O_RDWR, 0) // what is no number is EINVAL
	if err != nil {
		t.Skip("nothing here refuses to be written to: ", err)
	}
	l.segments[0].direct = refuses
	for i := range uint64(2) {
		if err := l.Store([]*raft.Log{{Index: i + 1, Term: 1}}); err != nil {
			t.Fatal(err)
		}
	}
	shut(t, l)
	if got := open(t, dir).Stored().Last(); got != 2 {
		t.Errorf("the log ends at %d", got)
	}
}
