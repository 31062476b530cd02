// SPDX-License-Identifier: Apache-2.0

package coordinate

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hastate/hastate/election"
	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/internal/peerpb"
)

// frozen is a node whose model servers answer no probe.
type frozen struct {
	still
	probed chan struct{}
}

func (f frozen) Canvass(ctx context.Context, _ string, req *peerpb.CanvassRequest) (*peerpb.CanvassResponse, error) {
	if req.GetProbeMs() != 0 {
		f.probed <- struct{}{}
		<-ctx.Done()
		return nil, ctx.Err()
	}
	return &peerpb.CanvassResponse{Present: true}, nil
}

// Many switchovers that wait for model servers hold up no failover.
func TestCanvass_BesideProbes(t *testing.T) {
	s := frozen{still{t: t}, make(chan struct{}, maxCalls)}
	c, err := New(Config{
		NodeID: "n1", Term: 1, Nominations: new(atomic.Uint32), State: s, Proposer: s, Peers: s,
		StoredAt: func(uint64) clock.Instant { return 0 }, Profile: election.Lan,
	})
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	var probes sync.WaitGroup
	defer probes.Wait()
	defer cancel()
	for range maxCalls {
		probes.Go(func() { c.canvassOne(ctx, "g", "n2", probe{answer: time.Hour}) })
	}
	for range maxCalls {
		<-s.probed
	}
	limited, end := context.WithTimeout(t.Context(), 10*time.Second)
	defer end()
	if _, ok := c.canvassOne(limited, "other", "n2", probe{}); !ok {
		t.Error("a canvass waits for the probes")
	}
}

// fixed is a clock that stands still.
type fixed clock.Instant

func (f fixed) Now() clock.Instant { return clock.Instant(f) }

// answering is a node that says how it stands.
type answering struct {
	still
	answer *peerpb.CanvassResponse
}

func (a answering) Canvass(context.Context, string, *peerpb.CanvassRequest) (*peerpb.CanvassResponse, error) {
	return a.answer, nil
}

// A node does not know the leader's clock: it says how long ago things were.
func TestCanvass_Ago(t *testing.T) {
	now := clock.Instant(time.Hour)
	c := &Coordinator{calls: make(chan struct{}, 1), cfg: Config{
		Clock:   fixed(now),
		Peers:   answering{answer: &peerpb.CanvassResponse{Present: true, RunningMs: 60_000, AilingMs: 1000}},
		Profile: election.Lan,
	}}
	got, _ := c.canvassOne(t.Context(), "g", "n2", probe{})
	if got.RunsSince != now.Add(-time.Minute) || got.AilingSince != now.Add(-time.Second) {
		t.Errorf("%+v", got)
	}
}
