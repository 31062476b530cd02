// SPDX-License-Identifier: Apache-2.0

package failsafe

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hastate/hastate/election"
	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/internal/base/retry"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// Sighting is a node's own report that it serves as a primary. It is only a hint for routing: that
// node's gate checks the lease and the epoch of every request, and forwards none further.
type Sighting struct {
	Node  string
	Epoch uint64
	At    time.Time
	// Relayed is set if it came through another node, which takes up to one more poll.
	Relayed bool
}

// Locator asks the other nodes for their primaries while the local state is stale.
type Locator struct {
	Profile election.Profile
	Stale   func() bool
	// Peers returns whom to ask in a round, and whether they should relay what they know of other
	// nodes.
	Peers    func(round int) (nodes []string, relay bool)
	Describe func(ctx context.Context, node string, req *pb.DescribeNodeRequest) (*pb.DescribeNodeResponse, error)
	// Found is called after a node has reported a primary.
	Found func()

	// found is when the state was last current or a primary was reported, in Unix nanoseconds.
	found atomic.Int64

	mu     sync.RWMutex
	groups map[string]Sighting
}

// Primary returns the newest sighting of a group, unless it is older than a lease.
func (l *Locator) Primary(group string) (Sighting, bool) {
	l.mu.RLock()
	defer l.mu.RUnlock()
	s, ok := l.groups[group]
	return s, ok && time.Since(s.At) < l.Profile.Lease
}

// slowdown is by how much the polls through relays slow down while they find nothing.
const slowdown = 3

// Run polls until ctx ends.
func (l *Locator) Run(ctx context.Context) error {
	var calls sync.WaitGroup
	defer calls.Wait()
	l.found.Store(time.Now().UnixNano())
	for tick, round := 0, 0; retry.Sleep(ctx, clock.InAligned(l.Profile.Renew)) == nil; tick++ {
		if !l.Stale() {
			l.found.Store(time.Now().UnixNano())
			continue
		}
		nodes, relay := l.Peers(round)
		// While there is no primary at all, the voters of a large cluster need their time for an
		// election.
		if relay && tick%slowdown != 0 && time.Since(time.Unix(0, l.found.Load())) > 3*l.Profile.Lease {
			continue
		}
		round++
		for _, node := range nodes {
			calls.Go(func() { l.ask(ctx, node, relay) })
		}
	}
	return nil
}

func (l *Locator) ask(ctx context.Context, node string, relay bool) {
	ctx, cancel := context.WithTimeout(ctx, l.Profile.Renew)
	defer cancel()
	asked := time.Now()
	d, err := l.Describe(ctx, node, &pb.DescribeNodeRequest{WantSightings: relay})
	if err != nil {
		return
	}
	if len(d.GetPrimaryEpochs())+len(d.GetSightings()) > 0 {
		l.found.Store(time.Now().UnixNano())
		defer l.Found()
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.groups == nil {
		l.groups = map[string]Sighting{}
	}
	for group, s := range l.groups {
		if s.Node == node || time.Since(s.At) >= l.Profile.Lease {
			delete(l.groups, group)
		}
	}
	for group, epoch := range d.GetPrimaryEpochs() {
		l.note(group, Sighting{Node: node, Epoch: epoch, At: time.Now()})
	}
	for group, s := range d.GetSightings() {
		if s.GetAgeMs() < clock.Millis(l.Profile.Lease) {
			age := time.Duration(s.GetAgeMs()) * time.Millisecond //nolint:gosec // less than a lease
			l.note(group, Sighting{Node: s.GetNodeId(), Epoch: s.GetEpoch(), At: asked.Add(-age), Relayed: true})
		}
	}
}

// note keeps the newer of two sightings. It needs mu.
func (l *Locator) note(group string, s Sighting) {
	if old := l.groups[group]; s.Epoch > old.Epoch || s.Epoch == old.Epoch && s.At.After(old.At) {
		l.groups[group] = s
	}
}
