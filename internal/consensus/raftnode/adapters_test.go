// SPDX-License-Identifier: Apache-2.0

package raftnode

import (
	"errors"
	"path/filepath"
	"sync/atomic"
	"testing"

	"github.com/hashicorp/raft"

	"github.com/hastate/hastate/fsm"
	"github.com/hastate/hastate/internal/storage/logstore"
)

// full is a disk that takes no value of raft's.
type full struct{ error }

func (f full) Before(op string) error {
	if op == logstore.OpSet {
		return f.error
	}
	return nil
}

// TestOpen_TheFirstTermCannotBeSaved: NewRaft saves the term that it has read before
// anybody could wait for raft. That must end, with the reason.
func TestOpen_TheFirstTermCannotBeSaved(t *testing.T) {
	no := errors.New("no space left")
	_, err := open(t, full{no})
	if !errors.Is(err, errTerm) || !errors.Is(err, no) {
		t.Error(err)
	}
}

// TestEntryLog_WholeEntriesAfterTheScan: NewRaft does not read what commands say, and raft gets all
// of it afterwards. What it would get too early no state takes for an entry.
func TestEntryLog_WholeEntriesAfterTheScan(t *testing.T) {
	dir := t.TempDir()
	logs, err := logstore.Open(logstore.Options{Path: filepath.Join(dir, "log"), Kind: logstore.Segments})
	if err != nil {
		t.Fatal(err)
	}
	halted := 0
	machine, err := fsm.Open(fsm.Options{Path: filepath.Join(dir, "state.db"), Halt: func(error) { halted++ }})
	if err != nil {
		t.Fatal(err)
	}
	defer func() {
		_ = machine.Close() // it halted
		if err := logs.Close(); err != nil {
			t.Error(err)
		}
	}()
	scanned := new(atomic.Bool)
	entries := entryLog{Store: logs, scanned: scanned}
	if err := logs.StoreLog(&raft.Log{Index: 1, Term: 1, Type: raft.LogCommand, Data: []byte("command")}); err != nil {
		t.Fatal(err)
	}
	var early, later raft.Log
	err = entries.GetLog(1, &early)
	opening{scanned: scanned}.SetHeartbeatHandler(nil)
	if err = errors.Join(err, entries.GetLog(1, &later)); err != nil {
		t.Fatal(err)
	}
	if string(early.Data) == "command" || string(later.Data) != "command" {
		t.Errorf("%q, then %q", early.Data, later.Data)
	}
	machine.Apply(&early)
	if halted != 1 {
		t.Error("an entry that was not read is applied")
	}
}

func TestGetLog_AnUnreadableCommittedEntryEndsOnlyRaft(t *testing.T) {
	n, err := open(t, nil)
	if err != nil {
		t.Fatal(err)
	}
	from := raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte("n2"), Addr: []byte("n2")}
	_, err = n.Transport.Deliver(
		t.Context(),
		&raft.AppendEntriesRequest{RPCHeader: from, Term: 1, Entries: []*raft.Log{{Index: 1, Term: 1}}},
		nil,
	)
	if err = errors.Join(err, n.logs.Close()); err != nil {
		t.Fatal(err)
	}
	_, err = n.Transport.Deliver(
		t.Context(),
		&raft.AppendEntriesRequest{RPCHeader: from, Term: 1, PrevLogEntry: 1, PrevLogTerm: 1, LeaderCommitIndex: 1},
		nil,
	)
	if state := n.Raft.State(); state != raft.Shutdown {
		t.Errorf("Raft is %v: %v", state, err)
	}
}
