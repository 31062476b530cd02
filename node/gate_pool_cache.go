// SPDX-License-Identifier: Apache-2.0

package node

import (
	"slices"
	"sync"
)

// poolCache keeps each group's members until the state changes. A gate asks several times for each
// balanced request, and ranking them reads every instance.
type poolCache struct {
	groups groupsSeen
	// pools maps a group's name to its cachedPool.
	pools sync.Map
}

// cachedPool has a group's members, and all that they depend on.
type cachedPool struct {
	applied   uint64
	lastModel string
	weights   uint64
	members   []string
}

// members implements routing.Live.Members.
func (c *poolCache) members(group string) []string {
	n := c.groups.n
	if _, ok := n.machine.Group(group); !ok {
		c.pools.Delete(group)
		return nil
	}
	// Group has waited for an entry that was being applied. The members may be newer than this
	// index, but not older.
	applied, _ := n.machine.Applied()
	lastModel := n.lastModels.of(group)
	weights := n.weights.Changes()
	cached, _ := c.pools.Load(group)
	pool, ok := cached.(cachedPool)
	if !ok || pool.applied != applied || pool.lastModel != lastModel || pool.weights != weights {
		pool = cachedPool{applied, lastModel, weights, c.groups.members(group)}
		c.pools.Store(group, pool)
	}
	return slices.Clone(pool.members)
}
