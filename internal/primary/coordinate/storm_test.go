// SPDX-License-Identifier: Apache-2.0

package coordinate_test

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/hastate/hastate/election"
	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/internal/primary/holder"
	"github.com/hastate/hastate/internal/primary/holder/holdertest"
	"github.com/hastate/hastate/internal/testutil/wait"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

var (
	storms    = flag.Uint64("storms", 4, "how many times TestStorm breaks a cluster")
	stormSeed = flag.Uint64("storm-seed", 0, "what TestStorm begins with; 0: something else each time")
)

// TestStorm gives random orders while everything breaks that may. There are never two leases at
// once, and when nothing is broken any more the group is soon served, whatever was under way.
func TestStorm(t *testing.T) {
	first := *stormSeed
	if first == 0 {
		first = rand.Uint64() / 2
	}
	for seed := first; seed < first+*storms; seed++ {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			t.Parallel()
			newStorm(t, seed).run(15)
		})
	}
}

// storm is a cluster in which orders and faults follow each other.
type storm struct {
	*cluster
	t *testing.T
	r *rand.Rand
	// orders are under way.
	orders sync.WaitGroup
	term   uint64
	// leaders end those that may believe that they lead.
	leaders []func()
	// calm is closed when nothing hangs any more.
	calm chan struct{}
	// open are requests through gates, which end when they are closed.
	open []chan struct{}
	said []string

	// held guards leases, which are the newest of each node.
	held   sync.Mutex
	leases map[string]holder.LeaseChange
}

func newStorm(t *testing.T, seed uint64) *storm {
	t.Helper()
	//nolint:gosec // it is to be repeated
	s := &storm{
		t:       t,
		r:       rand.New(rand.NewPCG(seed, 0)),
		calm:    make(chan struct{}),
		leases:  map[string]holder.LeaseChange{},
		cluster: newCluster(t),
	}
	s.edit = func(c *holder.Config) { c.OnLease = func(l holder.LeaseChange) { s.note(c.NodeID, l) } }
	for _, n := range []string{"n1", "n2", "n3"} {
		s.start(n, holdertest.NewServer())
	}
	s.reported("n3")
	s.leads()
	s.serves("")
	return s
}

// note checks each lease when it begins, or is renewed.
func (s *storm) note(node string, l holder.LeaseChange) {
	s.held.Lock()
	defer s.held.Unlock()
	for other, o := range s.leases {
		if !l.Ended && other != node && o.Until > l.From {
			s.t.Errorf("%s holds epoch %d from %v on, and %s holds epoch %d until %v",
				node, l.Epoch, l.From, other, o.Epoch, o.Until)
		}
	}
	if l.Ended {
		l.Until = min(l.Until, s.leases[node].Until)
	}
	s.leases[node] = l
}

func (s *storm) leads() {
	s.term++
	s.lead(s.term)
	s.leaders = append(s.leaders, s.stop)
}

func (s *storm) run(steps int) {
	defer func() {
		if s.t.Failed() {
			s.t.Logf("what was done:\n%s\n%v", strings.Join(s.said, "\n"), s.log.History("g", 10))
		}
	}()
	for range steps {
		n := []string{"n1", "n2", "n3"}[s.r.IntN(3)]
		what := []func(string) string{
			s.order, s.order, s.breakServer, s.breakServer, s.breakNode, s.breakGroup,
		}[s.r.IntN(6)](n)
		s.said = append(s.said, time.Now().Format("05.000 ")+what)
		wait.Holds(s.t, time.Duration(s.r.IntN(150))*time.Millisecond, func() error {
			if s.t.Failed() {
				return errors.New("a check has failed after: " + what)
			}
			return nil
		})
	}
	s.said = append(s.said, time.Now().Format("05.000 ")+"all is well")
	for _, stop := range s.leaders[:len(s.leaders)-1] {
		stop()
	}
	close(s.calm)
	for _, request := range s.open {
		close(request)
	}
	s.log.Change("g", func(g *pb.Group) { g.Paused = false })
	for n := range s.nodes {
		s.isolate(n, false)
		s.mend(n)
	}
	s.orders.Wait()
	wait.Until(s.t, patience, func() error {
		if g, _ := s.log.Group("g"); g.GetPhase() != serving {
			return fmt.Errorf("the group is %v", g)
		}
		return nil
	})
}

// order gives an order to the newest leader, and does not wait for it.
func (s *storm) order(n string) string {
	c, force, op := s.c, s.r.IntN(2) == 0, s.r.IntN(5)
	s.orders.Go(func() {
		ctx, cancel := context.WithTimeout(context.Background(), time.Second)
		defer cancel()
		switch op { // whether it can be carried out does not matter
		case 0, 1:
			_, _ = c.Switchover(ctx, &pb.SwitchoverRequest{Group: "g"})
		case 2:
			_, _ = c.Switchover(ctx, &pb.SwitchoverRequest{Group: "g", To: n})
		case 3:
			_, _ = c.Failover(ctx, &pb.FailoverRequest{Group: "g", Force: force})
		case 4:
			_ = c.CancelSwitchover(ctx, "g")
		}
	})
	return []string{
		"switchover",
		"switchover",
		"switchover to " + n,
		fmt.Sprintf("failover, forced: %v", force),
		"cancel",
	}[op]
}

func (s *storm) mend(n string) {
	s.server(n).On(nil, nil, nil)
	s.server(n).Set(func(st *holder.Status) {
		*st = holder.Status{State: pb.InstanceState_INSTANCE_STATE_READY, Model: st.Model}
	})
}

func (s *storm) breakServer(n string) string {
	hang := func(ctx context.Context) error {
		select {
		case <-ctx.Done():
		case <-s.calm:
		}
		return errors.New("it hung")
	}
	switch s.r.IntN(8) {
	case 4, 5:
		if requests := s.nodes[n].stream; requests.Running() == 0 {
			requests.begin()
			s.open = append(s.open, requests.ended())
		}
		return n + " has a request that does not end"
	case 0:
		s.server(n).Die()
		return n + " dies"
	case 1:
		s.sees(n, pb.InstanceState_INSTANCE_STATE_LIVE)
		return n + " has lost its model"
	case 2:
		s.server(n).On(hang, nil, nil)
		return n + " hangs in Promote"
	case 3:
		s.server(n).On(nil, hang, nil)
		return n + " hangs in Demote"
	}
	s.mend(n)
	return n + " is well"
}

func (s *storm) breakNode(n string) string {
	switch s.r.IntN(10) {
	case 0:
		s.isolate(n, true)
		return n + " is cut off"
	case 4, 5:
		s.isolate(n, true)
		s.log.Cut(n, false)
		return n + " is not reached by a leader"
	case 1:
		s.log.Cut(n, true)
		return n + " does not reach the log"
	case 2:
		s.nodes[n].stop()
		s.start(n, s.server(n))
		return n + " is started anew"
	case 6:
		ctx, cancel := context.WithTimeout(context.Background(), time.Second)
		defer cancel()
		_ = s.nodes[n].h.Handoff(ctx, time.Second, election.ReasonStopping) // it may not get through
		s.nodes[n].stop()
		s.start(n, s.server(n))
		return n + " is restarted in good order"
	case 3:
		s.leads()
		return "another leads, and the former leader does not know"
	}
	s.isolate(n, false)
	return n + " is there"
}

func (s *storm) breakGroup(string) string {
	paused, drain := s.r.IntN(3) == 0, []time.Duration{0, time.Second, time.Hour}[s.r.IntN(3)]
	s.log.Change("g", func(g *pb.Group) {
		//nolint:gosec // an hour at most
		g.Paused, g.Policy = paused, &pb.GroupPolicy{DrainMs: uint32(clock.Millis(drain))}
	})
	return fmt.Sprintf("paused: %v, drain: %v", paused, drain)
}
