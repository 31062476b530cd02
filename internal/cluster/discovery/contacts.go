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
	// isVoter is set if this node is a voter, and star if replicas learn of each other from a
	// directory.
	isVoter, star bool
}

func (d *Discovery) rosterOf(configuration raft.Configuration) (nodes roster) {
	replicas := 0
	for _, server := range configuration.Servers {
		id := string(server.ID)
		voter := server.Suffrage == raft.Voter
		if !voter {
			replicas++
		}
		switch {
		case id == d.cfg.NodeID:
			nodes.isVoter = voter
		case voter:
			nodes.voters = append(nodes.voters, id)
		default:
			nodes.replicas = append(nodes.replicas, id)
		}
	}
	nodes.star = replicas > fewReplicas
	return nodes
}

// roster is of the applied configuration.
func (d *Discovery) roster() roster {
	configuration, _ := d.machine.Configuration()
	return d.rosterOf(configuration)
}

// isSpoke reports whether this node is a replica in a star.
func (r roster) isSpoke() bool { return r.star && !r.isVoter }

func (r roster) all() []string { return slices.Concat(r.voters, r.replicas) }

// Hubs returns the nodes that tell this one about the rest of a large cluster: the other voters,
// and for a replica that reaches none of them, the stand-ins. A replica gets only those that
// respond, if any do. ok is false if this node must ask every member itself, because the cluster is
// small or its voters are too old to relay. votes is whether this node is a voter.
func (d *Discovery) Hubs() (ids []string, votes, ok bool) {
	nodes := d.roster()
	ids, ok = d.hubs(nodes)
	d.mu.Lock()
	defer d.mu.Unlock()
	silent := func(id string) bool { return time.Since(d.peers[id].reachedAt) > heardWithin }
	if heard := slices.DeleteFunc(slices.Clone(ids), silent); nodes.isSpoke() && len(heard) > 0 {
		ids = heard
	}
	return ids, nodes.isVoter, ok
}

func (d *Discovery) hubs(nodes roster) ([]string, bool) {
	if !nodes.isSpoke() {
		return nodes.voters, nodes.star
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.spokeSince.IsZero() {
		d.spokeSince = time.Now()
	}
	heard := false
	for _, id := range nodes.voters {
		// Only a response counts: a voter's own greetings carry no directory.
		if peer := d.peers[id]; time.Since(peer.reachedAt) <= heardWithin {
			heard = true
			if peer.readsDirectory {
				return nodes.voters, true
			}
		}
	}
	if heard || time.Since(d.spokeSince) <= heardWithin {
		return nodes.voters, !heard
	}
	return slices.Concat(nodes.voters, d.chooseStandIns(nodes)), true
}

// chooseStandIns returns the first replicas that have not failed lately, in an order that is the
// same on all nodes and does not follow the hosts. It needs mu.
func (d *Discovery) chooseStandIns(nodes roster) []string {
	if !slices.Equal(d.standIns.replicas, nodes.replicas) {
		order := append(slices.Clone(nodes.replicas), d.cfg.NodeID)
		slices.SortFunc(order, func(a, b string) int {
			x := sha256.Sum256([]byte(a))
			y := sha256.Sum256([]byte(b))
			return bytes.Compare(x[:], y[:])
		})
		d.standIns.replicas = nodes.replicas
		d.standIns.order = order
	}
	var chosen []string
	for _, id := range d.standIns.order {
		if failure := d.standIns.failed[id]; len(chosen) < standIns && (failure == nil || time.Now().After(failure.until)) {
			chosen = append(chosen, id)
		}
	}
	return slices.DeleteFunc(chosen, func(id string) bool { return id == d.cfg.NodeID })
}

// standInState has the order of the replicas in of, and those that did not respond as stand-ins.
type standInState struct {
	replicas     []string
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
	failure := d.standIns.failed[id]
	if failure == nil {
		failure = &failedStandIn{backoff: retry.Backoff{First: 8 * time.Second, Max: time.Minute, Jitter: true}}
		d.standIns.failed[id] = failure
	}
	failure.until = time.Now().Add(failure.backoff.Next())
}

// greetedLately reports whether a voter's round may skip a replica, because the two have just heard
// of each other.
func (d *Discovery) greetedLately(nodes roster, id string) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	peer := d.peers[id]
	return nodes.star &&
		nodes.isVoter &&
		peer.readsDirectory &&
		time.Since(peer.heardAt) <= heardWithin &&
		time.Since(peer.reachedAt) < greetBackEvery &&
		!slices.Contains(nodes.voters, id)
}

// reachedLately reports whether a member responds to this node's greetings. It needs mu.
func (d *Discovery) reachedLately(nodes roster, id string) bool {
	limit := 3 * d.GreetEvery
	if nodes.star && !slices.Contains(nodes.voters, id) {
		limit += greetBackEvery
	}
	return time.Since(d.peers[id].reachedAt) <= limit
}

// contacts returns the nodes that this one greets, and those of them that it asks for their
// directory.
func (d *Discovery) contacts(nodes roster) (ids, hubs []string) {
	hubs, ok := d.hubs(nodes)
	if !ok || nodes.isVoter {
		return nodes.all(), nil
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	ids = slices.Clone(hubs)
	for _, id := range nodes.replicas {
		// An older node learns of this node's gate in no other way.
		if peer := d.peers[id]; !peer.readsDirectory && time.Since(peer.heardAt) <= 2*heardWithin && !slices.Contains(hubs, id) {
			ids = append(ids, id)
		}
	}
	return ids, hubs
}
