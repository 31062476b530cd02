// SPDX-License-Identifier: Apache-2.0

package failover

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"time"

	"google.golang.org/grpc"

	"github.com/hastate/hastate/client"
	"github.com/hastate/hastate/internal/base/retry"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// Timing is how soon a cluster gives up a host.
type Timing struct {
	// Profile of the nodes, and the lease of its primary; 0: that of the profile.
	Profile string
	Lease   time.Duration
}

func (t Timing) String() string {
	if t.Lease == 0 {
		return t.Profile
	}
	return t.Profile + ":" + t.Lease.String()
}

// Saturated is what a machine without any processor or disk to spare did to a cluster to which nothing else happened.
type Saturated struct {
	// Lost is how often another server became the primary, Regained how often one lost its lease and was granted it again.
	Lost     int `json:"lost"`
	Regained int `json:"regained"`
	// Elections of a Raft leader, and processes that ended, as a node does whose disk hangs. They are started again.
	Elections uint64 `json:"elections"`
	Ended     int    `json:"ended"`
	// Reasons of Lost and Regained, oldest first; the last 200 at most.
	Reasons []string `json:"reasons,omitempty"`
	// TwoBelievers: a model server answered a client under an epoch after another one had answered under a later one. Each was asked
	// every 100 ms.
	TwoBelievers bool `json:"two_believers"`
	// Trouble is why there is no more than this.
	Trouble string `json:"trouble,omitempty"`
}

// Saturation is what Saturate has found.
type Saturation struct {
	machine
	Minutes  float64               `json:"minutes"`
	Clusters map[string]*Saturated `json:"clusters"`
}

// Saturate starts a cluster for each timing, keeps both processor and disk busy for a duration, and looks what became of the primaries.
// Case, Rounds, Profile and Lease of the options do not count.
func Saturate(ctx context.Context, o Options, timings []Timing, d time.Duration) (found Saturation, err error) {
	found.Clusters = map[string]*Saturated{}
	dir, err := os.MkdirTemp(o.Dir, "hastate-saturation-")
	if err != nil {
		return found, fmt.Errorf("a folder for the data: %w", err)
	}
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
	var all []*saturated
	for _, t := range timings {
		o.Profile, o.Lease = t.Profile, t.Lease
		s, err := newSaturated(ctx, o, t, dir)
		if s != nil {
			all = append(all, s)
			defer func() { _ = s.stop() }() // what it has printed is of no use any more
		}
		if err != nil {
			return found, fmt.Errorf("%v: %w", t, err)
		}
	}
	if err := retry.Sleep(ctx, startUp); err != nil {
		return found, err
	}
	for _, s := range all {
		if s.before, err = s.look(ctx); err != nil {
			return found, err
		}
	}
	l, err := startLoad(o.Model[0], dir)
	if err != nil {
		return found, err
	}
	begun := time.Now()
	busy, enough := context.WithTimeout(ctx, d)
	defer enough()
	found.machine, err = watchMachine(busy, func() {
		for _, s := range all {
			s.startEnded()
		}
	})
	found.Minutes = time.Since(begun).Minutes()
	if err = errors.Join(err, l.stop(), ctx.Err()); err != nil {
		return found, err
	}
	for _, s := range all {
		c := &Saturated{Ended: s.ended}
		if err := s.outcome(ctx, c); err != nil {
			c.Trouble = err.Error() + s.tails()
		}
		found.Clusters[s.timing.String()] = c
	}
	return found, nil
}

const (
	// maxHistory is what a cluster keeps of a group.
	maxHistory = 200
	// probeSeldom is a client's pause between two requests to the same server: they are not to be the load.
	probeSeldom = 100 * time.Millisecond
	// startUp is how long new clusters have until the machine becomes busy.
	startUp = 3 * time.Second
)

// saturated is one of the clusters.
type saturated struct {
	*cluster
	timing Timing
	before glance
	probes func()
	ended  int
}

// glance is a look at a cluster.
type glance struct{ epoch, term uint64 }

func newSaturated(ctx context.Context, o Options, t Timing, dir string) (*saturated, error) {
	own, err := os.MkdirTemp(dir, t.Profile+"-")
	if err != nil {
		return nil, err
	}
	c, err := start(ctx, o, own)
	if err != nil {
		return nil, err
	}
	s := &saturated{cluster: c, timing: t, probes: func() {}}
	if o.Lease != 0 { // it is that of the next epoch
		if err := switchover(ctx, c); err != nil {
			return s, err
		}
	}
	s.probes = c.probe(ctx, probeSeldom)
	return s, nil
}

// startEnded starts what has ended by itself.
func (s *saturated) startEnded() {
	for _, h := range s.Hosts {
		if !h.Node.Running() && s.startNode(h) == nil {
			s.ended++
		}
		if !h.Model.Running() && s.startModel(h) == nil {
			s.ended++
		}
	}
}

// look waits until the cluster is whole.
func (s *saturated) look(ctx context.Context) (glance, error) {
	ctx, cancel := context.WithTimeout(ctx, roundTimeout)
	defer cancel()
	if err := s.Await(ctx, "the cluster to be whole", func() error { return s.whole(ctx) }); err != nil {
		return glance{}, err
	}
	_, epoch, err := s.AwaitPrimary(ctx, 0)
	if err != nil {
		return glance{}, err
	}
	h, err := s.Leader(ctx)
	if err != nil {
		return glance{}, err
	}
	status, err := s.Status(ctx, h)
	return glance{epoch, status.GetHeader().GetTerm()}, err
}

// outcome reads the history since before.
func (s *saturated) outcome(ctx context.Context, out *Saturated) error {
	s.probes()
	s.probes = func() {}
	rounds, err := s.believers()
	if err != nil {
		return err
	}
	out.TwoBelievers = rounds > 0
	now, err := s.look(ctx)
	if err != nil {
		return err
	}
	out.Elections = now.term - s.before.term
	var history []*pb.Transition // newest first
	err = s.Client.Call(ctx, client.Repeatable, func(ctx context.Context, cc grpc.ClientConnInterface) error {
		reply, err := pb.NewGroupServiceClient(cc).History(ctx, &pb.HistoryRequest{Limit: maxHistory})
		history = reply.GetTransitions()
		return err
	})
	if err != nil {
		return err
	}
	for i := len(history) - 1; i >= 0; i-- {
		t := history[i]
		if t.GetEpoch() <= s.before.epoch {
			continue
		}
		if t.GetKind() == pb.TransitionKind_TRANSITION_KIND_REGRANT {
			out.Regained++
		} else {
			out.Lost++
		}
		out.Reasons = append(out.Reasons, fmt.Sprintf("%s to %s: %s", time.UnixMilli(t.GetGrantedUnixMs()).UTC().Format(time.TimeOnly), t.GetTo(), cmp.Or(t.GetReason(), "no reason")))
	}
	return nil
}

func (s *saturated) stop() error {
	s.probes()
	return s.cluster.stop()
}
