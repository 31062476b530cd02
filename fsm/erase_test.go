// SPDX-License-Identifier: Apache-2.0

package fsm

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	bolt "go.etcd.io/bbolt"

	"github.com/hastate/hastate"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

const secret = "SECRET-MARKER"

// secretsOnDisk counts the marker in all files beside the state file.
func secretsOnDisk(t *testing.T, m *Machine) (n int) {
	t.Helper()
	paths, _ := filepath.Glob(m.opts.Path + "*")
	for _, path := range paths {
		data, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		n += bytes.Count(data, []byte(secret))
	}
	return n
}

func keptValue(i int) string { return strings.Repeat(fmt.Sprint("kept ", i), 2000) }

const keptSessions = 400

// withSecrets returns a Machine whose file has secrets that were deleted, overwritten or trimmed,
// between live sessions. They are too few for a regular sweep, and the last deletions are not
// flushed.
func withSecrets(t *testing.T) *Machine {
	t.Helper()
	m := open(t, Options{Path: filepath.Join(memoryDir(t), "state.db"), FlushInterval: time.Hour})
	t.Cleanup(func() { closeMachine(t, m) })
	client := must(t, m, openClient("w")).GetClient()
	value := strings.Repeat(secret, 600)
	for i := range keptSessions {
		must(t, m, put("kept", fmt.Sprint(i), keptValue(i)),
			with(client, uint64(i+1), 0, put("g", fmt.Sprint(i), value)))
		if i%50 == 0 {
			flush(t, m)
		}
	}
	flush(t, m)
	for i := range keptSessions {
		id := fmt.Sprint(i)
		end := uint64(len(value))
		must(t, m, []*pb.Command{
			sessions(opDelete(deletion("g", id))),
			put("g", id, "replaced"),
			sessions(opAppend(&pb.AppendRequest{
				Group:      "g",
				Id:         id,
				Offset:     end,
				Data:       []byte("more"),
				TrimBefore: end,
			})),
		}[i%3])
		if i == keptSessions/2 {
			flush(t, m)
		}
	}
	if secretsOnDisk(t, m) == 0 {
		t.Fatal("there is nothing to erase")
	}
	return m
}

func erase(t *testing.T, m *Machine) {
	t.Helper()
	if err := m.EraseDeleted(t.Context()); err != nil {
		t.Fatal(err)
	}
	if n := secretsOnDisk(t, m); n != 0 {
		t.Errorf("%d markers are left", n)
	}
}

// hashAfterCrash opens a copy of the state file as it is now.
func hashAfterCrash(t *testing.T, m *Machine) [32]byte {
	t.Helper()
	path := filepath.Join(memoryDir(t), "state.db")
	copyFile(t, m.opts.Path, path)
	restarted := open(t, quiet(path))
	defer closeMachine(t, restarted)
	return hashOf(t, restarted)
}

func TestEraseDeleted(t *testing.T) {
	t.Parallel()
	m := withSecrets(t)
	// What a crash leaves: a temporary file, and pages behind the last one that was committed.
	file, err := os.OpenFile(m.opts.Path, os.O_WRONLY|os.O_APPEND, 0)
	if err != nil {
		t.Fatal(err)
	}
	pages := bytes.Repeat([]byte(secret), 64<<10)
	_, err = file.Write(pages)
	if err = errors.Join(err, file.Close(), os.WriteFile(newPath(m.opts.Path), pages, 0o600)); err != nil {
		t.Fatal(err)
	}
	hash := hashOf(t, m)
	if _, _, err := m.Session("kept", "0"); err != nil { // The shared read transaction must not block the erasure.
		t.Fatal(err)
	}
	erase(t, m)
	if hashOf(t, m) != hash || hashAfterCrash(t, m) != hash {
		t.Error("the state changed")
	}
}

func TestEraseDeleted_EmptyAndClosed(t *testing.T) {
	m := newMachine(t)
	erase(t, m)
	closeMachine(t, m)
	if err := m.EraseDeleted(t.Context()); !errors.Is(err, hastate.ErrClosed) {
		t.Errorf("after Close: %v", err)
	}
}

func TestEraseDeleted_WhileServing(t *testing.T) {
	t.Parallel()
	m := withSecrets(t)
	ctx, cancel := context.WithCancel(t.Context())
	var others sync.WaitGroup
	defer others.Wait()
	defer cancel()
	for range 2 {
		others.Go(func() {
			for i := 0; ctx.Err() == nil; i = (i + 1) % keptSessions {
				if x, _, err := m.Session("kept", fmt.Sprint(i)); string(x.GetValue()) != keptValue(i) {
					t.Errorf("session %d is wrong: %v", i, err)
					return
				}
			}
		})
	}
	erased := make(chan error, 1)
	go func() { erased <- m.EraseDeleted(ctx) }()
	for i := 0; len(erased) == 0; i++ {
		must(t, m, put("new", fmt.Sprint(i%100), keptValue(i)))
		if i%20 == 0 {
			flush(t, m)
		}
	}
	flush(t, m)
	err, left := <-erased, secretsOnDisk(t, m)
	if err != nil || left != 0 || hashAfterCrash(t, m) != hashOf(t, m) {
		t.Errorf("error %v, %d markers left, or the file differs from the state", err, left)
	}
}

// An erasure can stop after any flush, and a node that restarts then can finish it.
func TestEraseDeleted_Interrupted(t *testing.T) {
	t.Parallel()
	m := withSecrets(t)
	hash := hashOf(t, m)
	var crashed []string
	m.opts.commit = func(_ *bolt.DB, tx *bolt.Tx) error {
		err := tx.Commit()
		crashed = append(crashed, filepath.Join(memoryDir(t), "state.db"))
		copyFile(t, m.opts.Path, crashed[len(crashed)-1])
		return err
	}
	erase(t, m)
	if len(crashed) < 4 {
		t.Fatalf("only %d commits", len(crashed))
	}
	for _, path := range crashed {
		restarted := open(t, quiet(path))
		erase(t, restarted)
		if hashOf(t, restarted) != hash {
			t.Error("the state changed")
		}
		closeMachine(t, restarted)
	}
}

func TestEraseDeleted_WaitsForStreams(t *testing.T) {
	t.Parallel()
	m := withSecrets(t)
	hash := hashOf(t, m)
	stream, err := m.BeginStream()
	if err != nil {
		t.Fatal(err)
	}
	defer stream.Close()
	var e erasure
	err = errors.Join(m.repeatStep(t.Context(), 0, &e, m.beginErasure),
		m.repeatStep(t.Context(), 0, &e, m.sweepOldBlocks))
	if err != nil {
		t.Fatal(err)
	}
	if done, err := m.zeroFreePages(&e); done || err == nil || e.offset != 0 {
		t.Errorf("pages of an open stream were zeroed: %v", err)
	}
	var data bytes.Buffer
	if _, err = stream.WriteTo(&data); errors.Join(err, stream.Close()) != nil {
		t.Fatal(err)
	}
	erase(t, m)

	// Installing that snapshot during an erasure brings the secrets back, so the erasure starts
	// again.
	installed := make(chan error, 1)
	m.opts.commit = func(_ *bolt.DB, tx *bolt.Tx) error {
		m.opts.commit = func(_ *bolt.DB, tx *bolt.Tx) error { return tx.Commit() }
		err := os.WriteFile(restorePath(m.opts.Path), data.Bytes(), 0o600)
		go func() {
			var db *bolt.DB
			found, err := inspectFile(restorePath(m.opts.Path), quickBytes)
			if err == nil {
				db, err = openFile(restorePath(m.opts.Path), nil)
			}
			if err == nil {
				err = m.replace(db, found, nil, restorePath(m.opts.Path))
			}
			installed <- err
		}()
		return errors.Join(err, tx.Commit())
	}
	erase(t, m)
	if err := <-installed; err != nil || hashOf(t, m) != hash {
		t.Errorf("install: %v, or the state changed", err)
	}
}
