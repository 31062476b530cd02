// SPDX-License-Identifier: Apache-2.0

package serverside

import (
	"sync"
	"time"

	"github.com/hastate/hastate/internal/gate/attempts"
	"github.com/hastate/hastate/internal/gate/protocol"
)

// appDrains is where a drain leaves its requests for application gates. A member cannot call them,
// so they poll.
type appDrains struct {
	// mu guards byGate and its values.
	mu sync.Mutex
	// byGate is keyed by the group and, in Node, the application gate's name.
	byGate map[attempts.Server]*appDrain
}

// appDrain is the state of one group's drain for one application gate.
type appDrain struct {
	// asked is when the drain last asked for each action.
	asked map[string]time.Time
	// movable is how many streams the application gate could move when it last polled.
	movable int
}

// action returns the strongest action that the drain still asks for, or "". An action expires
// unless the drain repeats it within two polls. d may be nil.
func (d *appDrain) action() string {
	if d == nil {
		return ""
	}
	for _, action := range []string{protocol.DrainMove, protocol.DrainMoveAtRisk, protocol.DrainCount} {
		if time.Since(d.asked[action]) < 2*protocol.AppDrainPoll {
			return action
		}
	}
	return ""
}

// ask leaves an action for an application gate to find when it polls. It returns how many streams
// that gate could move when it last polled.
func (a *appDrains) ask(key attempts.Server, action string) int {
	a.mu.Lock()
	defer a.mu.Unlock()

	// A new drain starts without an earlier one's count, and drops the entries that have expired.
	isNewDrain := a.byGate[key].action() == ""
	if isNewDrain {
		current := map[attempts.Server]*appDrain{}
		current[key] = &appDrain{asked: map[string]time.Time{}}
		for other, drain := range a.byGate {
			if drain.action() != "" {
				current[other] = drain
			}
		}
		a.byGate = current
	}

	drain := a.byGate[key]
	drain.asked[action] = time.Now()
	return drain.movable
}

// PollDrain records how many streams an application gate can move, and returns what a drain asks of
// it, or "".
func (g *Gate) PollDrain(group, gate string, movable int) (action string) {
	g.appDrains.mu.Lock()
	defer g.appDrains.mu.Unlock()

	drain := g.appDrains.byGate[attempts.Server{Group: group, Node: gate}]
	if drain == nil {
		return ""
	}
	drain.movable = movable
	return drain.action()
}
