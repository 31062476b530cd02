// SPDX-License-Identifier: Apache-2.0

//go:build linux || darwin

package buffer

import (
	"bytes"
	"crypto/rand"
	"errors"
	"io"
	"os"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
)

var testLimits = SpoolLimits{Body: 16 << 20, Total: 24 << 20}

// spoolWithRoom returns a spool on a disk that has that many bytes besides its headroom.
func spoolWithRoom(t *testing.T, room *atomic.Int64) *Spool {
	t.Helper()
	t.Setenv("TMPDIR", t.TempDir())
	spool := new(Spool)
	spool.Usage = func(*os.File) (DiskUsage, error) {
		return DiskUsage{Free: 1<<30 + room.Load() - spool.written.Load()}, nil
	}
	t.Cleanup(func() {
		if reserved, written := spool.Reserved(), spool.written.Load(); reserved != 0 || written != 0 {
			t.Errorf("the spool still counts %d reserved and %d written bytes", reserved, written)
		}
	})
	return spool
}

func plentyOfRoom() *atomic.Int64 {
	room := new(atomic.Int64)
	room.Store(1 << 30)
	return room
}

// uploadOf returns a body with random content, of which the start has been read.
func uploadOf(t *testing.T, size int, declared bool) (*Body, []byte) {
	t.Helper()
	content := make([]byte, size)
	_, _ = rand.Read(content)
	body := &Body{
		Source:   bytes.NewReader(content),
		Length:   -1,
		MaxBody:  SmallBody,
		MaxInUse: 1 << 20,
		InUse:    new(atomic.Int64),
	}
	if declared {
		body.Length = int64(size)
	}
	body.ReadAll()
	t.Cleanup(body.Close)
	return body, content
}

func expectAttempt(t *testing.T, body *Body, want []byte) {
	t.Helper()
	attempt, err := body.NewReader()
	if err != nil {
		t.Fatal(err)
	}
	if got, err := io.ReadAll(attempt); err != nil || !bytes.Equal(got, want) {
		t.Fatalf("an attempt got %d bytes (%v), which are not the %d expected ones", len(got), err, len(want))
	}
}

func TestSpool_ReplaysABody(t *testing.T) {
	for _, declared := range []bool{true, false} {
		spool := spoolWithRoom(t, plentyOfRoom())
		body, content := uploadOf(t, 16<<20+500, declared) // the limit, and the rest of a form
		if err := body.StartSpool(spool, testLimits); err != nil {
			t.Fatal(err)
		}

		// The first attempt ends halfway.
		first, _ := body.NewReader()
		if _, err := io.CopyN(io.Discard, first, 5<<20); err != nil || body.Complete() {
			t.Fatalf("after 5 MiB: %v, complete: %t", err, body.Complete())
		}
		expectAttempt(t, body, content)
		if _, inMemory := body.Whole(body.Length); inMemory || !body.Complete() {
			t.Errorf("in memory: %t, complete: %t", inMemory, body.Complete())
		}
		if used := body.InUse.Load(); used != writeBuffer {
			t.Errorf("the body uses %d bytes of memory", used)
		}

		body.SetEdits([]Edit{{Text: "new"}, {Start: 10, End: 9 << 20, Text: "-"}})
		edited := []byte("new" + string(content[:10]) + "-" + string(content[9<<20:]))
		expectAttempt(t, body, edited)
		if length := body.SentLength(); length != int64(len(edited)) {
			t.Errorf("the length is %d, want %d", length, len(edited))
		}

		// The space is free once the response has begun.
		body.Release()
		if spool.Reserved() != 0 {
			t.Errorf("a released body has %d bytes of the spool", spool.Reserved())
		}
	}
}

func TestSpool_RefusesAtTheStart(t *testing.T) {
	room := plentyOfRoom()
	spool := spoolWithRoom(t, room)
	start := func(size int, want error) {
		t.Helper()
		body, content := uploadOf(t, size, true)
		if err := body.StartSpool(spool, testLimits); !errors.Is(err, want) {
			t.Fatalf("%d bytes: got %v, want %v", size, err, want)
		}
		if want != nil {
			expectAttempt(t, body, content)
		}
	}
	start(17<<20, ErrTooLarge)
	start(15<<20, nil)
	start(10<<20, ErrSpoolFull)

	// The first body has written almost nothing, but will need its space.
	room.Store(20 << 20)
	start(6<<20, ErrDiskFull)
	start(4<<20, nil)
}

func TestSpool_LeavesHalfOfANearlyFullDisk(t *testing.T) {
	t.Setenv("TMPDIR", t.TempDir())
	limits := SpoolLimits{Body: 1 << 40, Total: 1 << 40}
	for freeMiB, usableMiB := range map[int64]int64{1100: 76, 2200: 1100, 20_000: 15_904} {
		spool := &Spool{Usage: func(*os.File) (DiskUsage, error) { return DiskUsage{Free: freeMiB << 20}, nil }}
		file, err := spool.open(usableMiB<<20, limits)
		if err != nil {
			t.Errorf("%d MiB do not fit into %d: %v", usableMiB, freeMiB, err)
		}
		if _, err := spool.open(1, limits); !errors.Is(err, ErrDiskFull) {
			t.Errorf("more than %d MiB fit into %d: %v", usableMiB, freeMiB, err)
		}
		file.close()
	}
}

func TestSpool_PassesABodyThatItCannotFinish(t *testing.T) {
	for name, c := range map[string]struct {
		size     int
		declared bool
		// trouble starts after the first MiB.
		trouble func(body *Body, room *atomic.Int64)
		want    string
	}{
		"too large": {size: 17 << 20, trouble: func(*Body, *atomic.Int64) {}, want: ErrTooLarge.Error()},
		"another program fills the disk": {
			size:     12 << 20,
			declared: true,
			trouble:  func(_ *Body, room *atomic.Int64) { room.Store(0) },
			want:     ErrDiskFull.Error(),
		},
		"a write fails": {size: 2 << 20, trouble: makeReadOnly(t), want: "writing a temporary file: bad file"},
	} {
		t.Run(name, func(t *testing.T) {
			room := plentyOfRoom()
			spool := spoolWithRoom(t, room)
			body, content := uploadOf(t, c.size, c.declared)
			if err := body.StartSpool(spool, testLimits); err != nil {
				t.Fatal(err)
			}
			for body.BytesRead < 1<<20 {
				body.ReadMore()
			}
			c.trouble(body, room)
			body.ReadAll()
			if err := body.SpoolError(); err == nil || !strings.HasPrefix(err.Error(), c.want) {
				t.Errorf("got %v, want %s", err, c.want)
			}

			expectAttempt(t, body, content)
			if body.Replayable() || spool.Reserved() != 0 {
				t.Errorf("replayable: %t, with %d bytes of the spool", body.Replayable(), spool.Reserved())
			}
		})
	}
}

// makeReadOnly returns a function that replaces a body's file with a copy that cannot be written.
func makeReadOnly(t *testing.T) func(*Body, *atomic.Int64) {
	t.Helper()
	path := t.TempDir() + "/copy"
	return func(body *Body, _ *atomic.Int64) {
		spooled := body.file.Load()
		content, _ := io.ReadAll(io.NewSectionReader(spooled.file, 0, spooled.size))
		_ = spooled.file.Close()
		_ = os.WriteFile(path, content, 0o600)
		spooled.file, _ = os.Open(path)
	}
}

func TestSpool_FilesArePrivateAndUnnamed(t *testing.T) {
	for _, create := range []func(string) (*os.File, error){createUnnamed, createAndUnlink} {
		dir := t.TempDir()
		file, err := create(dir)
		if err != nil {
			t.Fatal(err)
		}
		info, _ := file.Stat()
		names, _ := os.ReadDir(dir)
		links := info.Sys().(*syscall.Stat_t).Nlink
		if info.Mode() != 0o600 || links != 0 || len(names) != 0 {
			t.Errorf("the file has mode %v and %d links, and the directory has %v", info.Mode(), links, names)
		}
		if disk, err := diskUsage(file); err != nil || disk.Free <= 0 {
			t.Errorf("the disk is %+v (%v)", disk, err)
		}
		_ = file.Close()
	}
}

func TestSpool_ChoosesADirectory(t *testing.T) {
	chosen, fallback := t.TempDir(), t.TempDir()
	spool := &Spool{Fallback: fallback}

	// Only the fallback is on a disk.
	spool.Usage = func(file *os.File) (DiskUsage, error) {
		return DiskUsage{InMemory: !strings.HasPrefix(file.Name(), fallback)}, nil
	}
	for variable, want := range map[string]string{chosen: chosen, "": fallback, chosen + "/missing": fallback} {
		t.Setenv("TMPDIR", variable)
		file, err := spool.create()
		if err != nil {
			t.Fatal(err)
		}
		if !strings.HasPrefix(file.Name(), want) {
			t.Errorf("with TMPDIR=%s, the file is in %s, want %s", variable, file.Name(), want)
		}
		_ = file.Close()
	}
}
