// SPDX-License-Identifier: Apache-2.0

package transport

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/hastate/hastate/internal/testutil/faultnet"
	"github.com/hastate/hastate/internal/testutil/wait"
)

// probing is a leader of term 5 that says nothing by itself, and whose followers have entry 7.
type probing struct {
	t         *testing.T
	net       *faultnet.Network
	a         *Transport
	pipelines map[raft.ServerID]*pipeline
	// appends are those that the followers get after the first.
	appends chan probed
}

type probed struct {
	id     raft.ServerID
	commit uint64
}

// newProbing has followers n2, n3 and so on, which have taken so many hours to answer.
func newProbing(t *testing.T, hours ...int64) *probing {
	t.Helper()
	m := newMesh()
	p := &probing{t: t, net: faultnet.New(), pipelines: map[raft.ServerID]*pipeline{}, appends: make(chan probed, 64)}
	p.a = m.add(t, "n1", func(o *Options) { o.Fault, o.Heartbeat = p.net, time.Hour })
	(&fakeRaft{state: raft.Leader, term: 5}).bind(p.a)
	var consumers sync.WaitGroup
	t.Cleanup(consumers.Wait)
	for i, took := range hours {
		id := raft.ServerID(fmt.Sprintf("n%d", i+2))
		answer(t, m.add(t, id, nil), func(rpc raft.RPC) {
			if r, ok := rpc.Command.(*raft.AppendEntriesRequest); ok && len(r.Entries) == 0 {
				p.appends <- probed{id, r.LeaderCommitIndex}
			}
			accept(rpc)
		})
		opened, err := p.a.AppendEntriesPipeline(id, raft.ServerAddress(id))
		if err != nil {
			t.Fatal(err)
		}
		l, first := opened.(*pipeline), appendOf("n1", 5, 6, 1)
		t.Cleanup(func() { _ = l.Close() })
		first.LeaderCommitIndex = 6
		if _, err := l.AppendEntries(first, &raft.AppendEntriesResponse{}); err != nil {
			t.Fatal(err)
		}
		<-l.Consumer()
		consumers.Go(func() {
			for l.ctx.Err() == nil {
				select {
				case <-l.Consumer():
				case <-l.ctx.Done():
				}
			}
		})
		l.roundTrip.Store(took * int64(time.Hour))
		p.pipelines[id] = l
	}
	return p
}

// confirmed probes until there is evidence, and returns what the followers got, in order of id.
func (p *probing) confirmed(voters ...raft.ServerID) (got []probed) {
	p.t.Helper()
	t0 := p.a.opts.Clock.Now()
	if !p.a.Probe(voters) {
		p.t.Fatalf("%v cannot be probed", voters)
	}
	wait.Until(p.t, long, func() error {
		if at, ok := p.a.QuorumSentAt(5, voters); !ok || at < t0 {
			return errors.New("there is no evidence")
		}
		return nil
	})
	for len(p.appends) > 0 {
		got = append(got, <-p.appends)
	}
	slices.SortFunc(got, func(a, b probed) int { return cmp.Compare(a.id, b.id) })
	return got
}

func TestProbe_AsksTheNearestMajority(t *testing.T) {
	for name, c := range map[string]struct {
		voters []raft.ServerID
		want   []probed
	}{
		"alone":                    {[]raft.ServerID{"n1"}, nil},
		"three, and near replicas": {[]raft.ServerID{"n1", "n2", "n3"}, []probed{{"n3", 6}}},
		"five":                     {[]raft.ServerID{"n1", "n2", "n3", "n4", "n5"}, []probed{{"n4", 6}, {"n5", 6}}},
		"a leader that leaves":     {[]raft.ServerID{"n2", "n3", "n4"}, []probed{{"n3", 6}, {"n4", 6}}},
	} {
		t.Run(name, func(t *testing.T) {
			p := newProbing(t, 4, 3, 2, 1)
			for range 3 {
				if got := p.confirmed(c.voters...); !slices.Equal(got, c.want) {
					t.Fatalf("got %v, want %v", got, c.want)
				}
			}
			for _, asked := range c.want {
				if took := time.Duration(p.pipelines[asked.id].roundTrip.Load()); took >= time.Hour {
					t.Errorf("%s still takes %v", asked.id, took)
				}
			}
		})
	}
}

// TestProbe_PassesOverWhoOwesAnAnswer: a follower that is lost delays one round, and not each until
// that is found out.
func TestProbe_PassesOverWhoOwesAnAnswer(t *testing.T) {
	p, voters := newProbing(t, 1, 2), []raft.ServerID{"n1", "n2", "n3"}
	lose := func(id raft.ServerID) {
		t.Cleanup(p.net.HoldResponses("n1", id, KindPipeline).Release)
		if !p.a.Probe(voters) {
			t.Fatalf("%s is not probed", id)
		}
		if got := <-p.appends; got.id != id {
			t.Fatalf("%s is probed in place of %s", got.id, id)
		}
	}
	lose("n2")
	p.pipelines["n2"].roundTrip.Store(0)
	if got := p.confirmed(voters...); len(got) != 1 || got[0].id != "n3" {
		t.Errorf("got %v", got)
	}
	lose("n3")
	if p.a.Probe(voters) {
		t.Error("somebody is probed")
	}
}

// TestProbe_TellsOfCommits: a follower that is probed all the time gets no idle appends, and has to
// hear of renewed leases all the same.
func TestProbe_TellsOfCommits(t *testing.T) {
	p := newProbing(t, 1)
	p.a.Committed(7, InPassing)
	if got := p.confirmed("n1", "n2"); !slices.Equal(got, []probed{{"n2", 7}}) {
		t.Errorf("got %v", got)
	}
}

// TestProbe_NotBehindOurDisk: the answer to a probe would not be read while the leader writes what
// its follower has already.
func TestProbe_NotBehindOurDisk(t *testing.T) {
	p, voters := newProbing(t, 1), []raft.ServerID{"n1", "n2"}
	l := p.pipelines["n2"]
	stored := p.a.Storing(appendOf("n1", 5, 7, 1).Entries)
	wait.Until(t, long, func() error {
		if l.has.Load() != 8 || len(l.slots) > 0 {
			return errors.New("the follower has not answered")
		}
		return nil
	})
	if p.a.Probe(voters) {
		t.Error("it is probed")
	}
	stored()
	wait.Until(t, long, func() error {
		if !p.a.Probe(voters) {
			return errors.New("it is not probed any more")
		}
		return nil
	})
}

// TestProbe_NotBeforeTheFirstAppend: a new pipeline cannot send one, and the read would wait for it
// in vain.
func TestProbe_NotBeforeTheFirstAppend(t *testing.T) {
	if l := lead(t, time.Minute); l.a.Probe([]raft.ServerID{"n1", "n2"}) {
		t.Error("it is probed")
	}
}
