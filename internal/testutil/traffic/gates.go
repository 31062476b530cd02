// SPDX-License-Identifier: Apache-2.0

package traffic

import (
	"slices"
	"sync"
)

// gates are those that clients use in turn.
type gates struct {
	mu sync.Mutex // guards all below
	// all have an address; up is the list of those in use.
	all  map[string]*gate
	up   []*gate
	turn int
}

type gate struct {
	address string
	// lost counts how often its host was killed; down: it is not back yet.
	lost int
	down bool
}

// visit is a client's stay at a gate.
type visit struct {
	*gate
	lost int
}

func newGates(addresses []string) *gates {
	g := &gates{all: map[string]*gate{}}
	for _, a := range addresses {
		g.all[a] = &gate{address: a}
		g.up = append(g.up, g.all[a])
	}
	return g
}

// next is the gate for one more request. There is always one: not all may be lost.
func (g *gates) next() visit {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.turn++
	to := g.up[g.turn%len(g.up)]
	return visit{to, to.lost}
}

// lose takes a gate out whose host is about to be killed.
func (g *gates) lose(address string) {
	g.mu.Lock()
	defer g.mu.Unlock()
	gone := g.all[address]
	gone.lost, gone.down = gone.lost+1, true
	g.up = slices.DeleteFunc(g.up, func(o *gate) bool { return o == gone })
}

// back takes it in again.
func (g *gates) back(address string) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if it := g.all[address]; it.down {
		it.down = false
		g.up = append(g.up, it)
	}
}

// wasLost reports whether a gate was killed since a client came to it.
func (g *gates) wasLost(v visit) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	return v.gate.lost != v.lost
}
