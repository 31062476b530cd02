// SPDX-License-Identifier: Apache-2.0

package raftnode

import (
	"path/filepath"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/hastate/hastate/fsm"
	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/transport"
)

func TestConfiguration_SettlesAndPromotes(t *testing.T) {
	m, err := fsm.Open(fsm.Options{Path: filepath.Join(t.TempDir(), "state.db")})
	if err != nil {
		t.Fatal(err)
	}
	defer m.Close()
	now := &clock.Fake{}
	n := &Node{
		machine: m,
		applier: &applier{Machine: m, id: "n1", clock: now, committed: func(uint64, transport.Haste) {}},
	}
	for i, suffrage := range []raft.ServerSuffrage{raft.Nonvoter, raft.Voter, raft.Voter} {
		now.Advance(time.Second)
		data := raft.EncodeConfiguration(raft.Configuration{Servers: []raft.Server{{ID: "n1", Suffrage: suffrage}}})
		entry := &raft.Log{Index: uint64(i + 1), Term: 1, Type: raft.LogConfiguration, Data: data}
		entryLog{configuration: &n.storedConfiguration}.noteConfigurations(entry)
		before := n.SettledConfiguration()
		n.applier.ApplyBatch([]*raft.Log{entry})
		if after := n.SettledConfiguration(); before != 0 || after != entry.Index {
			t.Errorf("entry %d: settled at %d when stored, at %d when applied", entry.Index, before, after)
		}
	}
	if ago := now.Now().Sub(n.PromotedAt()); ago != time.Second {
		t.Errorf("promoted %v ago, want the time of the second entry", ago)
	}
}
