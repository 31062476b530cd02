// SPDX-License-Identifier: Apache-2.0

package appgate

import (
	"context"
	"slices"
	"time"

	"github.com/hastate/hastate/internal/base/retry"
)

// bundleInterval is how often a gate that reaches no member reads its bundle.
const bundleInterval = time.Second

// followBundle takes the bundle's current members whenever no member responds, as after a restore
// onto other hosts. It returns when ctx ends.
func (f *follower) followBundle(ctx context.Context) {
	seeds := f.cfg.Members
	lastFailure := ""
	for retry.Sleep(ctx, bundleInterval) == nil {
		if f.hasContact() {
			continue
		}
		current, err := f.cfg.ReadMembers()
		if err != nil {
			if err.Error() != lastFailure {
				f.cfg.Logger.Warn("no member responds, and the gate's bundle cannot be used again", "error", err)
			}
			lastFailure = err.Error()
			continue
		}
		lastFailure = ""
		if !slices.Equal(current, seeds) {
			f.cfg.Logger.Info("no member responds; trying those that the bundle has now", "members", current)
			f.replaceSeeds(current)
			seeds = current
		}
	}
}

func (f *follower) hasContact() bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return len(f.responding()) > 0
}

// replaceSeeds sets which members are from the bundle. The others stay until a member has named the
// current ones, so a wrong bundle does no harm.
func (f *follower) replaceSeeds(seeds []string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, address := range seeds {
		if !slices.ContainsFunc(f.members, func(m *member) bool { return m.address == address }) {
			f.members = append(f.members, &member{address: address})
		}
	}
	for _, m := range f.members {
		m.seed = slices.Contains(seeds, m.address)
	}
}
