// SPDX-License-Identifier: Apache-2.0

package coordinate

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hastate/hastate/election"
	"github.com/hastate/hastate/internal/base/clock"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// quiet is a state in which leases are renewed all the time, and nothing else happens.
type quiet struct {
	still
	// looked ends the test.
	looked context.CancelFunc
}

func (q quiet) Groups() []*pb.Group {
	q.looked()
	return nil
}
func (q quiet) Instances(string) []*pb.Instance  { return nil }
func (q quiet) ChangedIn(string) <-chan struct{} { return nil }
func (q quiet) Changed() <-chan struct{} {
	q.t.Error("the leader looks at all groups whenever a lease is renewed")
	return nil
}

// With a thousand groups there is a renewal at any time: the leader must not go through all of them
// for each.
func TestRun_NotAtRenewals(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	s := quiet{t: t, looked: cancel}
	c, err := New(Config{
		NodeID: "n1", Term: 1, Nominations: new(atomic.Uint32), State: s, Proposer: s, Peers: s,
		StoredAt: func(uint64) clock.Instant { return 0 }, Profile: election.Lan,
	})
	if err != nil {
		t.Fatal(err)
	}
	if err := c.Run(ctx); !errors.Is(err, context.Canceled) {
		t.Error(err)
	}
}

// A group without an instance is left alone until it has one: a thousand of them would keep the
// leader busy.
func TestElected_NoInstance(t *testing.T) {
	now := &clock.Fake{}
	now.Advance(time.Hour)
	s := &reported{t: t, group: &pb.Group{Name: "g"}}
	c, err := New(Config{
		NodeID: "n1", Term: 1, Nominations: new(atomic.Uint32), State: s, Proposer: s, Peers: s, Clock: now,
		StoredAt: func(uint64) clock.Instant { return 0 }, Profile: election.Lan,
	})
	if err != nil {
		t.Fatal(err)
	}
	g := c.standing("g")
	c.elected(g, s.group, &noneError{})
	if wait := g.nextTry.Sub(now.Now()); wait <= lastRetry {
		t.Errorf("the next attempt comes after %v", wait)
	}
	s.instances = []*pb.Instance{{Group: "g", NodeId: "n1", Revision: 7}}
	c.remember(g, s.group)
	if g.nextTry != 0 {
		t.Error("it has an instance now, and waits all the same")
	}
}

// reported is a state with instances.
type reported struct {
	still
	instances []*pb.Instance
}

func (r *reported) Instances(string) []*pb.Instance { return r.instances }
