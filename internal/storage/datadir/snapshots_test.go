// SPDX-License-Identifier: Apache-2.0

package datadir

import (
	"bytes"
	"errors"
	"path/filepath"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"google.golang.org/protobuf/proto"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/fsm"
	"github.com/hastate/hastate/internal/storage/logstore"
	pb "github.com/hastate/hastate/proto/hastate/v1"
	"github.com/hastate/hastate/snapshot"
)

// stateAt makes a state file with one session, written by entry 2 of a term.
func stateAt(t *testing.T, path, value string, term uint64) *fsm.Machine {
	t.Helper()
	m, err := fsm.Open(fsm.Options{Path: path})
	if err != nil {
		t.Fatal(err)
	}
	op := &pb.SessionOp{
		Op: &pb.SessionOp_Put{Put: &pb.PutRequest{Session: &pb.Session{Group: "g", Id: "s", Value: []byte(value)}}},
	}
	entry, err := proto.Marshal(&pb.Entry{
		Commands: []*pb.Command{{Op: &pb.Command_Sessions{Sessions: &pb.SessionOps{Ops: []*pb.SessionOp{op}}}}},
	})
	if err != nil {
		t.Fatal(err)
	}
	m.Apply(&raft.Log{Index: 2, Term: term, Type: raft.LogCommand, Data: entry})
	return m
}

// TestFinishRestore_OfALaterTerm: a leader has restored a backup, at entry 2, and was lost with it.
// The others went on, and the snapshot that they sent when it was back ends with an entry 2, too.
// The power failed before it was taken over.
func TestFinishRestore_OfALaterTerm(t *testing.T) {
	dir := t.TempDir()
	creates(t, dir)
	if err := stateAt(t, filepath.Join(dir, StateFile), "backup", 2).Close(); err != nil {
		t.Fatal(err)
	}
	log, err := logstore.Open(logstore.Options{Path: logstore.PathIn(dir, DefaultLogStore), Kind: DefaultLogStore})
	if err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(log.SetUint64([]byte("CurrentTerm"), 3), log.Close()); err != nil {
		t.Fatal(err)
	}

	cluster := stateAt(t, filepath.Join(t.TempDir(), StateFile), "cluster", 3)
	defer cluster.Close()
	s, err := (&Dir{State: cluster, cfg: Config{Path: dir}}).beginStream()
	if err != nil {
		t.Fatal(err)
	}
	defer s.Body.Close()
	received, err := snapshot.Open(snapshot.Options{
		Dir:    filepath.Join(dir, "snapshots"),
		Source: snapshot.SourceFunc(nil),
	})
	if err != nil {
		t.Fatal(err)
	}
	sink, err := received.Create(
		raft.SnapshotVersionMax,
		2,
		3,
		raft.Configuration{Servers: []raft.Server{{ID: "n1", Address: "n1"}}},
		1,
		nil,
	)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := snapshot.WriteArchive(sink, snapshot.NewHeader(s, false, time.Now(), "test"), s.Body); err != nil {
		t.Fatal(err)
	}
	if err := sink.Close(); err != nil {
		t.Fatal(err)
	}

	d, _ := opens(t, dir)
	x, _, err := d.State.Session("g", "s")
	if got := string(x.GetValue()); got != "cluster" || err != nil {
		t.Errorf("the node goes on with the state %q, %v", got, err)
	}
}

// TestReceived_StateOfALaterVersion: once it had replaced the state here, the node could not be
// started again.
func TestReceived_StateOfALaterVersion(t *testing.T) {
	d, _ := opens(t, t.TempDir())
	s, err := d.beginStream()
	if err != nil {
		t.Fatal(err)
	}
	var state bytes.Buffer
	if _, err := s.Body.WriteTo(&state); err != nil {
		t.Fatal(err)
	}
	if err := s.Body.Close(); err != nil {
		t.Fatal(err)
	}
	format := []byte("hastate1\x00\x00\x00")
	later := bytes.ReplaceAll(state.Bytes(), format, append(format[:len(format)-1:len(format)-1], 1))
	s.Index, s.Term = 5, 1
	sink, err := d.Snapshots.Create(raft.SnapshotVersionMax, 5, 1, raft.Configuration{}, 1, nil)
	if err != nil {
		t.Fatal(err)
	}
	_, err = snapshot.WriteArchive(sink, snapshot.NewHeader(s, false, time.Now(), "later"), bytes.NewReader(later))
	if err != nil {
		t.Fatal(err)
	}
	if err := sink.Close(); !errors.Is(err, fsm.ErrNewerFormat) {
		t.Errorf("it is received: %v", err)
	}
	if kept, err := d.Snapshots.List(); len(kept) > 0 || err != nil {
		t.Errorf("snapshots %v, %v", kept, err)
	}
}

// TestReceived_TooLarge: the disk would be full before it is there.
func TestReceived_TooLarge(t *testing.T) {
	d, _ := opens(t, t.TempDir())
	sink, err := d.Snapshots.Create(raft.SnapshotVersionMax, 5, 1, raft.Configuration{}, 1, nil)
	if err != nil {
		t.Fatal(err)
	}
	header := snapshot.NewHeader(snapshot.Stream{Index: 5, Term: 1, Size: 1 << 60}, false, time.Now(), "large")
	_, err = snapshot.WriteArchive(sink, header, bytes.NewReader(make([]byte, 1<<20)))
	if !errors.Is(err, hastate.ErrPrecondition) {
		t.Errorf("it is received: %v", err)
	}
	if err := sink.Cancel(); err != nil {
		t.Error(err)
	}
}
