// SPDX-License-Identifier: Apache-2.0

package failsafe

import (
	"context"
	"sync"
	"time"

	"github.com/hastate/hastate/election"
	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/base/timeralign"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// Sighting is a node's own report that it serves as a primary. It is only a hint for routing: that
// node's gate checks the lease and the epoch of every request, and forwards none further.
type Sighting struct {
	Node  string
	Epoch uint64
	At    time.Time
}

// Locator asks the other nodes for their primaries while the local state is stale.
type Locator struct {
	Profile  election.Profile
	Stale    func() bool
	Peers    func() []string
	Describe func(ctx context.Context, node string) (*pb.DescribeNodeResponse, error)
	// Found is called after a node has reported a primary.
	Found func()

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

// Run polls until ctx ends.
func (l *Locator) Run(ctx context.Context) error {
	var calls sync.WaitGroup
	defer calls.Wait()
	for retry.Sleep(ctx, timeralign.In(l.Profile.Renew)) == nil {
		if !l.Stale() {
			continue
		}
		for _, node := range l.Peers() {
			calls.Go(func() { l.ask(ctx, node) })
		}
	}
	return nil
}

func (l *Locator) ask(ctx context.Context, node string) {
	ctx, cancel := context.WithTimeout(ctx, l.Profile.Renew)
	defer cancel()
	d, err := l.Describe(ctx, node)
	if err != nil {
		return
	}
	if len(d.GetPrimaryEpochs()) > 0 {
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
		if epoch > l.groups[group].Epoch {
			l.groups[group] = Sighting{Node: node, Epoch: epoch, At: time.Now()}
		}
	}
}
