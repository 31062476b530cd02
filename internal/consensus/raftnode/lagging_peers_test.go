// SPDX-License-Identifier: Apache-2.0

package raftnode

import (
	"path/filepath"
	"testing"

	"github.com/hashicorp/raft"

	"github.com/hastate/hastate/internal/storage/logstore"
)

func numbered(count uint64, size int) (all []*raft.Log) {
	data := make([]byte, size)
	for i := range count {
		all = append(all, &raft.Log{Index: i + 1, Term: 1, Type: raft.LogCommand, Data: data})
	}
	return all
}

func TestFill(t *testing.T) {
	for name, c := range map[string]struct {
		given, size int
		commit      uint64
		want        int
	}{
		"not full":       {10, 1, 3000, 10},
		"only committed": {maxAppendEntries, 1, 100, 100},
		"count limit":    {maxAppendEntries, 1, 3000, fillEntries},
		"size limit":     {maxAppendEntries, fillBytes / 128, 3000, 128},
	} {
		logs, entries := raft.NewInmemStore(), numbered(3000, c.size)
		if err := logs.StoreLogs(entries); err != nil {
			t.Fatal(err)
		}
		r := &raft.AppendEntriesRequest{Term: 1, LeaderCommitIndex: c.commit, Entries: entries[:c.given:c.given]}
		fill(logs, r)
		if n := len(r.Entries); n != c.want || r.Entries[n-1].Index != uint64(n) {
			t.Errorf("%s: %d entries up to %d, want %d", name, n, r.Entries[n-1].Index, c.want)
		}
	}
}

func TestDeleteRange_WhileASnapshotIsSent(t *testing.T) {
	logs, err := logstore.Open(logstore.Options{Path: filepath.Join(t.TempDir(), "log"), Kind: logstore.Segments})
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = logs.Close() }()
	if err := logs.StoreLogs(numbered(10, 1)); err != nil {
		t.Fatal(err)
	}
	for _, step := range []struct {
		sending                       bool
		from, to, wantFirst, wantLast uint64
	}{{true, 1, 5, 1, 10}, {true, 9, 10, 1, 8}, {false, 1, 5, 6, 8}} {
		err := entryLog{Store: logs, sendsSnapshot: func() bool { return step.sending }}.DeleteRange(step.from, step.to)
		first, _ := logs.FirstIndex()
		last, _ := logs.LastIndex()
		if err != nil || first != step.wantFirst || last != step.wantLast {
			t.Fatalf("%+v: the log is %d to %d, error %v", step, first, last, err)
		}
	}
}
