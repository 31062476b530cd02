// SPDX-License-Identifier: Apache-2.0

package inject

import (
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// maxHold is how long an entry is held at most: then the node goes on whatever has
// become of those who would have let it.
const maxHold = 3 * time.Second

// entryHold holds an entry on its way to Raft: the goroutine that has it gets no CPU.
type entryHold struct {
	mu   sync.Mutex // guards the rest
	kind Held
	// open is closed when the hold ends; nil: nothing is held.
	open chan struct{}
}

func (g *entryHold) set(kind Held) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if kind == g.kind {
		return
	}
	if g.open != nil {
		close(g.open)
		g.open = nil
	}
	g.kind = kind
	if kind != "" {
		g.open = make(chan struct{})
	}
}

// before is node.Faults.Entry.
func (g *entryHold) before(entry []byte) {
	g.mu.Lock()
	open, kind := g.open, g.kind
	g.mu.Unlock()
	if open == nil || kind == HoldGrants && !hasGrant(entry) {
		return
	}
	timer := time.NewTimer(maxHold)
	defer timer.Stop()
	select {
	case <-open:
	case <-timer.C:
	}
}

func hasGrant(entry []byte) bool {
	var e pb.Entry
	if proto.Unmarshal(entry, &e) != nil {
		return false // Raft's matter
	}
	for _, c := range e.GetCommands() {
		if c.GetGrant() != nil {
			return true
		}
	}
	return false
}
