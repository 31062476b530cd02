// SPDX-License-Identifier: Apache-2.0

package gatetest

import (
	"sync/atomic"

	"github.com/hastate/hastate/internal/gate/proxy"
)

// Pausing stops a gate while it checks its instance's lease, so that a test can act in that moment.
type Pausing struct {
	// Next counts down the checks. The one that brings it to 0 is paused.
	Next atomic.Int64
	// Stale makes the paused check return what was true before the pause.
	Stale bool
	// Here gets a value when the check is paused.
	Here chan struct{}
	// Onward ends the pause when it is closed.
	Onward chan struct{}
}

// NewPausing returns a Pausing that does nothing until Next is set.
func NewPausing() *Pausing {
	return &Pausing{Here: make(chan struct{}), Onward: make(chan struct{})}
}

// In is the option for World.Add.
func (p *Pausing) In(c *proxy.Config) {
	lease := c.Instances[0].Lease
	c.Instances[0].Lease = func() (uint64, bool) {
		epoch, ok := lease()
		if p.Next.Add(-1) != 0 {
			return epoch, ok
		}
		p.Here <- struct{}{}
		<-p.Onward
		if p.Stale {
			return epoch, ok
		}
		return lease()
	}
}
