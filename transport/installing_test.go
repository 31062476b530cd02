// SPDX-License-Identifier: Apache-2.0

package transport

import (
	"testing"

	"github.com/hashicorp/raft"
)

// inTerm is a Raft node that follows in a term.
type inTerm uint64

func (inTerm) State() raft.RaftState { return raft.Follower }
func (t inTerm) CurrentTerm() uint64 { return uint64(t) }

// Only a heartbeat of the leader whose snapshot Raft reads is answered in its place, and only while
// Raft has that term: the answer is evidence of leadership.
func TestWhileInstalling(t *testing.T) {
	for name, c := range map[string]struct {
		now     *installing
		from    raft.ServerID
		request raft.AppendEntriesRequest
		term    inTerm
		want    bool
	}{
		"its heartbeat":          {&installing{"n1", 7}, "n1", raft.AppendEntriesRequest{Term: 7}, 7, true},
		"no snapshot":            {nil, "n1", raft.AppendEntriesRequest{Term: 7}, 7, false},
		"another leader":         {&installing{"n1", 7}, "n2", raft.AppendEntriesRequest{Term: 7}, 7, false},
		"a later term of it":     {&installing{"n1", 7}, "n1", raft.AppendEntriesRequest{Term: 8}, 7, false},
		"Raft has gone on since": {&installing{"n1", 7}, "n1", raft.AppendEntriesRequest{Term: 7}, 8, false},
		"an append, no heartbeat": {
			&installing{"n1", 7},
			"n1",
			raft.AppendEntriesRequest{Term: 7, LeaderCommitIndex: 1},
			7,
			false,
		},
	} {
		tr := &Transport{watch: newWatch(), opts: Options{ID: "n3"}}
		tr.watch.bind(c.term)
		tr.installing.Store(c.now)
		got := tr.whileInstalling(c.from, &c.request)
		if (got != nil) != c.want || got != nil && (got.Term != 7 || !got.Success || string(got.ID) != "n3") {
			t.Errorf("%s: answered with %+v", name, got)
		}
	}
}
