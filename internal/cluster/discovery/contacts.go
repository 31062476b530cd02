// SPDX-License-Identifier: Apache-2.0

package discovery

import (
	"bytes"
	"crypto/sha256"
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"github.com/hastate/hastate/internal/base/retry"
)

const (
	// fewReplicas is the most replicas that all greet each other. With more, the cluster is a star
	// around its voters.
	fewReplicas = 5
	// standIns is how many replicas stand in for the voters while none responds.
	standIns = 2
	// heardWithin is how long a node counts as running after its last Hello, when choosing whom to
	// call.
	heardWithin = 2 * ExchangeInterval
	// greetBackEvery is how often a voter in a star greets a replica that greets it anyway.
	greetBackEvery = 5 * ExchangeInterval
)

// roster has the IDs of a Raft configuration, without this node's.
type roster struct {
	voters   []string
	replicas []string
	// votes is set if this node is a voter, and star if replicas learn of each other from a
	// directory.
	votes, star bool
}

func (d *Discovery) rosterOf(c raft.Configuration) (r roster) {
	replicas := 0
	for _, s := range c.Servers {
		id := string(s.ID)
		voter := s.Suffrage == raft.Voter
		if !voter {
			replicas++
		}
		switch {
		case id == d.cfg.NodeID:
			r.votes = voter
		case voter:
			r.voters = append(r.voters, id)
		default:
			r.replicas = append(r.replicas, id)
		}
	}
	r.star = replicas > fewReplicas
	return r
}

// roster is of the applied configuration.
func (d *Discovery) roster() roster {
	c, _ := d.machine.Configuration()
	return d.rosterOf(c)
}

// spoke reports whether this node is a replica in a star.
func (r roster) spoke() bool { return r.star && !r.votes }

func (r roster) all() []string { return slices.Concat(r.voters, r.replicas) }

// Hubs returns the nodes that tell this one about the rest of a large cluster: the other voters,
// and for a replica that reaches none of them, the stand-ins. A replica gets only those that
// respond, if any do. ok is false if this node must ask every member itself, because the cluster is
// small or its voters are too old to relay. votes is whether this node is a voter.
func (d *Discovery) Hubs() (ids []string, votes, ok bool) {
	r := d.roster()
	ids, ok = d.hubs(r)
	d.mu.Lock()
	defer d.mu.Unlock()
	silent := func(id string) bool { return time.Since(d.progress[id].reached) > heardWithin }
	if heard := slices.DeleteFunc(slices.Clone(ids), silent); r.spoke() && len(heard) > 0 {
		ids = heard
	}
	return ids, r.votes, ok
}

func (d *Discovery) hubs(r roster) ([]string, bool) {
	if !r.spoke() {
		return r.voters, r.star
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.spokeSince.IsZero() {
		d.spokeSince = time.Now()
	}
	heard := false
	for _, id := range r.voters {
		// Only a response counts: a voter's own greetings carry no directory.
		if p := d.progress[id]; time.Since(p.reached) <= heardWithin {
			heard = true
			if p.readsDirectory {
				return r.voters, true
			}
		}
	}
	if heard || time.Since(d.spokeSince) <= heardWithin {
		return r.voters, !heard
	}
	return slices.Concat(r.voters, d.chooseStandIns(r)), true
}

// chooseStandIns returns the first replicas that have not failed lately, in an order that is the
// same on all nodes and does not follow the hosts. It needs mu.
func (d *Discovery) chooseStandIns(r roster) []string {
	if !slices.Equal(d.standIns.of, r.replicas) {
		order := append(slices.Clone(r.replicas), d.cfg.NodeID)
		slices.SortFunc(order, func(a, b string) int {
			x := sha256.Sum256([]byte(a))
			y := sha256.Sum256([]byte(b))
			return bytes.Compare(x[:], y[:])
		})
		d.standIns.of = r.replicas
		d.standIns.order = order
	}
	var chosen []string
	for _, id := range d.standIns.order {
		if f := d.standIns.failed[id]; len(chosen) < standIns && (f == nil || time.Now().After(f.until)) {
			chosen = append(chosen, id)
		}
	}
	return slices.DeleteFunc(chosen, func(id string) bool { return id == d.cfg.NodeID })
}

// standInState has the order of the replicas in of, and those that did not respond as stand-ins.
type standInState struct {
	of     []string
	order  []string
	failed map[string]*failedStandIn
}

type failedStandIn struct {
	backoff retry.Backoff
	until   time.Time
}

// noteStandIn records whether a stand-in has responded. One that has not is passed over for a
// while.
func (d *Discovery) noteStandIn(id string, responded bool) {
	if !responded {
		d.transport.Disconnect(raft.ServerAddress(id)) // or it would be dialed every second from now on
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	if responded {
		delete(d.standIns.failed, id)
		return
	}
	f := d.standIns.failed[id]
	if f == nil {
		f = &failedStandIn{backoff: retry.Backoff{First: 8 * time.Second, Max: time.Minute, Jitter: true}}
		d.standIns.failed[id] = f
	}
	f.until = time.Now().Add(f.backoff.Next())
}

// greetedLately reports whether a voter's round may skip a replica, because the two have just heard
// of each other.
func (d *Discovery) greetedLately(r roster, id string) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	p := d.progress[id]
	return r.star &&
		r.votes &&
		p.readsDirectory &&
		time.Since(p.at) <= heardWithin &&
		time.Since(p.reached) < greetBackEvery &&
		!slices.Contains(r.voters, id)
}

// reachedLately reports whether a member responds to this node's greetings. It needs mu.
func (d *Discovery) reachedLately(r roster, id string) bool {
	limit := 3 * d.GreetEvery
	if r.star && !slices.Contains(r.voters, id) {
		limit += greetBackEvery
	}
	return time.Since(d.progress[id].reached) <= limit
}

// contacts returns the nodes that this one greets, and those of them that it asks for their
// directory.
func (d *Discovery) contacts(r roster) (ids, hubs []string) {
	hubs, ok := d.hubs(r)
	if !ok || r.votes {
		return r.all(), nil
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	ids = slices.Clone(hubs)
	for _, id := range r.replicas {
		// An older node learns of this node's gate in no other way.
		if p := d.progress[id]; !p.readsDirectory && time.Since(p.at) <= 2*heardWithin && !slices.Contains(hubs, id) {
			ids = append(ids, id)
		}
	}
	return ids, hubs
}
