// SPDX-License-Identifier: Apache-2.0

package fsm

import (
	"sync"

	"github.com/hastate/hastate/internal/state"
)

// groupChanges wakes those who wait for one group alone: beside a node with a thousand of them,
// each change would wake all the others otherwise.
type groupChanges struct {
	mu sync.Mutex
	// waited are the channels that somebody has asked for, by group, until they are closed.
	waited map[string]chan struct{}
}

func (c *groupChanges) wait(group string) <-chan struct{} {
	c.mu.Lock()
	defer c.mu.Unlock()
	ch := c.waited[group]
	if ch == nil {
		if c.waited == nil {
			c.waited = map[string]chan struct{}{}
		}
		ch = make(chan struct{})
		c.waited[group] = ch
	}
	return ch
}

// wake is told of a change in a group.
func (c *groupChanges) wake(group string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, name := range [...]string{group, ""} {
		if ch := c.waited[name]; ch != nil {
			close(ch)
			delete(c.waited, name)
		}
	}
}

// wakeAll is for a state that was replaced, or that ends.
func (c *groupChanges) wakeAll() {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, ch := range c.waited {
		close(ch)
	}
	clear(c.waited)
}

// ChangedIn returns a channel that is closed at the next change of a group, of its instances or of
// its rollout; of any group if the name is empty. Renewals are none. Get it, then look, then wait
// on it.
func (m *Machine) ChangedIn(group string) <-chan struct{} { return m.changedIn.wait(group) }

// changedGroup is the group that ChangedIn is told of; empty: none.
func changedGroup(e *state.Event) string {
	switch {
	case e.Group != nil:
		return e.Group.GetName()
	case e.Instance != nil:
		return e.Instance.GetGroup()
	}
	return e.Rollout.GetGroup()
}
