// SPDX-License-Identifier: Apache-2.0

package transport

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/hastate/hastate/internal/base/clock"
)

// configure stores a configuration with the follower and further replicas. Its index is such that
// it is not sent early.
func (w *writer) configure(follower raft.ServerSuffrage, replicas int) {
	c := raft.Configuration{Servers: []raft.Server{{ID: "n1"}, {ID: "n2", Suffrage: follower}}}
	for i := range replicas {
		c.Servers = append(c.Servers, raft.Server{ID: raft.ServerID(fmt.Sprint("r", i)), Suffrage: raft.Nonvoter})
	}
	w.Storing([]*raft.Log{{Index: 1, Term: 5, Type: raft.LogConfiguration, Data: raft.EncodeConfiguration(c)}})
	synctest.Wait()
}

func TestGather_OnlyForReplicasInABurst(t *testing.T) {
	now := &clock.Fake{}
	burst := func(w *writer) {
		w.configure(raft.Nonvoter, 20)
		w.configure(raft.Nonvoter, 21)
	}
	for name, c := range map[string]struct {
		before  func(*writer)
		gathers bool
	}{
		"a burst":  {burst, true},
		"one join": {func(w *writer) { w.configure(raft.Nonvoter, 20) }, false},
		"a small cluster": {func(w *writer) {
			w.configure(raft.Nonvoter, 3)
			w.configure(raft.Nonvoter, 4)
		}, false},
		"a voter": {func(w *writer) {
			burst(w)
			w.configure(raft.Voter, 21)
		}, false},
		"after a burst": {func(w *writer) {
			burst(w)
			now.Advance(burstQuiets*w.opts.Quiet + time.Second)
		}, false},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := newWriter(t, func(o *Options) { o.Clock = now })
				c.before(w)
				w.Committed(7, AtOnce)
				synctest.Wait()
				request := appendOf("n1", 5, 7, 1)
				w.Storing(request.Entries)()
				synctest.Wait()
				if !c.gathers {
					w.arrives(t, 7, 0)
					w.arrives(t, 7, 1)
					return
				}
				if len(w.got) > 0 {
					t.Fatalf("the follower got %+v, which Raft did not send", <-w.got)
				}
				began := time.Now()
				if _, err := w.pipeline.AppendEntries(request, &raft.AppendEntriesResponse{}); err != nil {
					t.Fatal(err)
				}
				if held := time.Since(began); held != w.opts.Quiet {
					t.Errorf("Raft's call was held for %v, want %v", held, w.opts.Quiet)
				}
				w.arrives(t, 7, 1)
			})
		})
	}
}
