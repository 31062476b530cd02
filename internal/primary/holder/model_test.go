// SPDX-License-Identifier: Apache-2.0

package holder_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hastate/hastate/election"
	"github.com/hastate/hastate/internal/engine/adapter"
	"github.com/hastate/hastate/internal/peerpb"
	"github.com/hastate/hastate/internal/primary/holder"
	"github.com/hastate/hastate/internal/primary/holder/holdertest"
	"github.com/hastate/hastate/internal/primary/holder/leaselog"
	"github.com/hastate/hastate/internal/testutil/wait"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// TestModelIsLoadedOnce for an instance that is nominated while it loads the model that its group
// wants.
func TestModelIsLoadedOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l, s := leaselog.NewLog(wait.Clock()), holdertest.NewServer()
		s.Set(func(st *holder.Status) {
			st.State = pb.InstanceState_INSTANCE_STATE_LIVE
			st.Model = nil
		})
		var loads atomic.Int32
		begun, goOn := make(chan struct{}), make(chan struct{})
		s.On(nil, nil, func() error {
			if loads.Add(1) == 1 {
				close(begun)
				<-goOn
			}
			return nil
		})
		l.Change("g", func(g *pb.Group) { g.DesiredModel = &pb.ModelRef{Name: "m", Version: "1", Digest: "sha256:b"} })
		g, _ := l.Group("g")
		st := newStand(t, slow(), l, s, nil)
		<-begun
		// Long enough for the nomination to wait for its turn; if it is not, nothing is shown.
		time.AfterFunc(100*time.Millisecond, func() { close(goOn) })
		ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
		defer cancel()
		r := st.h.Nominate(ctx, &peerpb.NominateRequest{Group: "g", Nomination: 1, Epoch: g.GetEpoch(), Prepare: true})
		if !r.GetConsent() || loads.Load() != 1 {
			t.Errorf("%d loads, then %v", loads.Load(), r)
		}
	})
}

// TestLoadOutlivesTheNomination: a large model takes longer than a leader waits for it, and a load
// that is cut has to begin anew.
func TestLoadOutlivesTheNomination(t *testing.T) {
	t.Parallel()
	l, s := leaselog.NewLog(wait.Clock()), holdertest.NewServer()
	s.Set(func(st *holder.Status) {
		st.State = pb.InstanceState_INSTANCE_STATE_LIVE
		st.Model = nil
	})
	var loads atomic.Int32
	goOn := make(chan struct{})
	s.OnLoad(func(ctx context.Context) error {
		loads.Add(1)
		select {
		case <-goOn:
			return nil
		case <-ctx.Done():
			return ctx.Err()
		}
	})
	st := newStand(t, slow(), l, s, nil)
	st.ready()
	nominate := func(number uint64, limit time.Duration) *peerpb.NominateResponse {
		ctx, cancel := context.WithTimeout(t.Context(), limit)
		defer cancel()
		return st.h.Nominate(ctx, &peerpb.NominateRequest{Group: "g", Nomination: number, Prepare: true})
	}
	for number := range uint64(2) {
		if r := nominate(number+1, 50*time.Millisecond); r.GetConsent() {
			t.Fatal("it consents while it loads")
		}
	}
	close(goOn)
	if r := nominate(3, patience); !r.GetConsent() || loads.Load() != 1 {
		t.Errorf("%d loads, then %v", loads.Load(), r)
	}
}

// TestLoadEndsWithTheHolder, also if it was begun for a nomination that nobody waits for any more.
func TestLoadEndsWithTheHolder(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := holdertest.NewServer()
		s.Set(func(st *holder.Status) { st.State = pb.InstanceState_INSTANCE_STATE_LIVE })
		var loading atomic.Bool
		s.OnLoad(func(ctx context.Context) error {
			loading.Store(true)
			defer loading.Store(false)
			<-ctx.Done()
			wait.Elapse(50 * time.Millisecond) // a server takes a moment to end it; one that takes none shows nothing
			return ctx.Err()
		})
		st := newStand(t, slow(), nil, s, nil)
		st.ready()
		ctx, cancel := context.WithCancel(t.Context())
		answered := make(chan *peerpb.NominateResponse, 1)
		go func() {
			answered <- st.h.Nominate(ctx, &peerpb.NominateRequest{Group: "g", Nomination: 1, Prepare: true})
		}()
		wait.Until(t, patience, func() error {
			if !loading.Load() {
				return errors.New("it does not load")
			}
			return nil
		})
		cancel()
		if r := <-answered; r.GetConsent() || !loading.Load() {
			t.Fatalf("the load has ended with the nomination: %v", r)
		}
		st.stop()
		if loading.Load() {
			t.Error("it still loads")
		}
	})
}

// TestNothingIsLoadedOnASuspicion: neither while the state may be old, nor into an instance that
// does not say what it has.
func TestNothingIsLoadedOnASuspicion(t *testing.T) {
	l, s := leaselog.NewLog(wait.Clock()), holdertest.NewServer()
	loaded := make(chan struct{}, 16)
	s.On(nil, nil, func() error {
		loaded <- struct{}{}
		return nil
	})
	s.Set(func(st *holder.Status) { st.Model = nil })
	l.Change("g", func(g *pb.Group) { g.DesiredModel = &pb.ModelRef{Name: "m", Version: "1", Digest: "sha256:b"} })
	var current atomic.Bool
	asked := make(chan struct{}, 1)
	st := newStand(t, slow(), l, s, func(c *holder.Config) {
		c.Current = func() bool {
			select {
			case asked <- struct{}{}:
			default:
			}
			return current.Load()
		}
	})
	st.ready()
	select {
	case <-asked:
		t.Error("an instance that does not say what it has is to be told to load")
	default:
	}
	s.Set(func(st *holder.Status) { st.Model = &pb.ModelRef{Name: "m", Version: "0", Digest: "sha256:a"} })
	<-asked
	<-asked // It has decided once.
	if len(loaded) != 0 {
		t.Error("loaded by a state that may be old")
	}
	current.Store(true)
	<-loaded
}

// TestNothingIsLoadedBeforeAGrant: an instance whose node has consented may be the primary in a
// moment, and is to serve then. It loads when no grant can come any more.
func TestNothingIsLoadedBeforeAGrant(t *testing.T) {
	t.Parallel()
	l, s := leaselog.NewLog(wait.Clock()), holdertest.NewServer()
	loaded := make(chan time.Time, 16)
	s.On(nil, nil, func() error {
		loaded <- time.Now()
		return nil
	})
	s.Set(func(st *holder.Status) { st.Model = &pb.ModelRef{Name: "m", Version: "0", Digest: "sha256:a"} })
	st := newStand(t, election.Fast, l, s, nil)
	st.ready()
	g, _ := l.Group("g")
	began := time.Now()
	r := st.h.Nominate(
		t.Context(),
		&peerpb.NominateRequest{Group: "g", Nomination: 1, Epoch: g.GetEpoch()},
	)
	if !r.GetConsent() {
		t.Fatal(r)
	}
	l.Change("g", func(g *pb.Group) { g.DesiredModel = &pb.ModelRef{Name: "m", Version: "1", Digest: "sha256:b"} })
	if after := (<-loaded).Sub(began); after < election.Fast.Lease {
		t.Errorf(
			"it loads another model %v after its consent, which may be taken up for %v",
			after,
			election.Fast.Lease,
		)
	}
}

// A rollout waits for a server that somebody has to start anew, and is told at once of one that
// fails.
func TestRolloutWaitsForARestart(t *testing.T) {
	t.Parallel()
	older, newer := &pb.ModelRef{
		Name:    "m",
		Version: "1",
		Digest:  "sha256:a",
	}, &pb.ModelRef{
		Name:    "m",
		Version: "2",
		Digest:  "sha256:b",
	}
	l, s := leaselog.NewLog(wait.Clock()), holdertest.NewServer()
	l.Change("g", func(g *pb.Group) { g.DesiredModel = older })
	var asked atomic.Int32
	// Whoever looks meanwhile sees what it waits for.
	told := func() bool {
		return slices.ContainsFunc(l.Commands(), func(cmd *pb.Command) bool {
			return cmd.GetReportInstance().GetInstance().GetReason() == "the model server must be restarted: with m:2"
		})
	}
	s.On(nil, nil, func() error {
		if asked.Add(1) < 3 || !told() {
			return fmt.Errorf("%w: with m:2", adapter.ErrRestart)
		}
		return errors.New("out of memory")
	})
	l.SetRollout(&pb.Rollout{
		Group:    "g",
		Number:   1,
		Phase:    pb.RolloutPhase_ROLLOUT_PHASE_RUNNING,
		Target:   newer,
		Previous: older,
		Instances: []*pb.RolloutInstance{
			{NodeId: "n1", Desired: newer, State: pb.RolloutInstanceState_ROLLOUT_INSTANCE_STATE_LOADING},
		},
	})
	newStand(t, slow(), l, s, nil)
	var refused *pb.RefuseModel
	wait.Until(t, 20*time.Second, func() error {
		for _, cmd := range l.Commands() {
			if refused = cmd.GetRefuseModel(); refused != nil {
				return nil
			}
		}
		return errors.New("the rollout hears nothing")
	})
	if asked.Load() < 3 || refused.GetReason() != "out of memory" {
		t.Errorf("after %d orders: %v", asked.Load(), refused)
	}
}

// A server that is started anew with each model says what it is started with in turn. That is no
// news that ends the pause after a load that failed: it would never get up with either.
func TestLoadPausesWhileStartedAnew(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		older, newer := &pb.ModelRef{
			Name:    "m",
			Version: "1",
			Digest:  "sha256:a",
		}, &pb.ModelRef{
			Name:    "m",
			Version: "2",
			Digest:  "sha256:b",
		}
		l, s := leaselog.NewLog(wait.Clock()), holdertest.NewServer()
		starts := func(m *pb.ModelRef) {
			s.Set(func(st *holder.Status) {
				*st = holder.Status{State: pb.InstanceState_INSTANCE_STATE_LOADING, Started: m}
			})
		}
		starts(older)
		l.Change("g", func(g *pb.Group) { g.DesiredModel = newer })
		loads := make(chan time.Time, 100)
		s.On(nil, nil, func() error {
			loads <- time.Now()
			starts(newer)
			time.AfterFunc(10*time.Millisecond, func() { starts(older) })
			return errors.New("out of memory")
		})
		newStand(t, slow(), l, s, nil)
		if first := <-loads; (<-loads).Sub(first) < 500*time.Millisecond {
			t.Error("it is started anew again at once")
		}
	})
}

// Why a model could not be loaded is in the instance's record for as long as that model is wanted,
// and missing.
func TestRecordSaysWhatItLacks(t *testing.T) {
	t.Parallel()
	older, newer := &pb.ModelRef{
		Name:    "m",
		Version: "1",
		Digest:  "sha256:a",
	}, &pb.ModelRef{
		Name:    "m",
		Version: "2",
		Digest:  "sha256:b",
	}
	l, s := leaselog.NewLog(wait.Clock()), holdertest.NewServer()
	s.Set(func(st *holder.Status) { st.Model = older })
	s.On(nil, nil, func() error { return errors.New("out of memory") })
	newStand(t, slow(), l, s, nil)
	for _, c := range []struct {
		wanted *pb.ModelRef
		says   string
	}{{newer, "out of memory"}, {older, ""}} {
		l.Change("g", func(g *pb.Group) { g.DesiredModel = c.wanted })
		wait.Until(t, 20*time.Second, func() error {
			for _, i := range l.Instances("g") {
				if i.GetReason() == c.says {
					return nil
				}
			}
			return fmt.Errorf("with %s wanted: %v", c.wanted.GetVersion(), l.Instances("g"))
		})
	}
}
