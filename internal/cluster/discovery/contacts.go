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
	// standInCount is how many replicas stand in for the voters while none responds.
	standInCount = 2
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
	// isVoter is set if this node is a voter.
	isVoter bool
	// star is set if there are so many replicas that they learn of each other from a directory.
	star bool
}

// rosterOf sorts the servers of a Raft configuration into voters and replicas.
func (d *Discovery) rosterOf(configuration raft.Configuration) (nodes roster) {
	replicas := 0 // unlike nodes.replicas, this count includes this node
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

// roster returns the roster of the applied configuration.
func (d *Discovery) roster() roster {
	configuration, _ := d.machine.Configuration()
	return d.rosterOf(configuration)
}

// latestRoster returns the roster of the log's latest configuration, which may not be applied yet.
func (d *Discovery) latestRoster() roster {
	return d.rosterOf(d.raft.GetConfiguration().Configuration())
}

// isSpoke reports whether this node is a replica in a star.
func (r roster) isSpoke() bool { return r.star && !r.isVoter }

func (r roster) all() []string { return slices.Concat(r.voters, r.replicas) }

// hasVoter reports whether id is one of the other voters.
func (r roster) hasVoter(id string) bool { return slices.Contains(r.voters, id) }

// Hubs returns the nodes that tell this one about the rest of a large cluster: the other voters,
// and for a replica that reaches none of them, the stand-ins. A replica gets only those that
// respond, if any do. ok is false if this node must ask every member itself, because the cluster is
// small. votes is whether this node is a voter.
func (d *Discovery) Hubs() (ids []string, votes, ok bool) {
	nodes := d.roster()
	ids = d.hubs(nodes)
	d.mu.Lock()
	defer d.mu.Unlock()
	silent := func(id string) bool { return time.Since(d.peers[id].reachedAt) > heardWithin }
	heard := slices.DeleteFunc(slices.Clone(ids), silent)
	if nodes.isSpoke() && len(heard) > 0 {
		ids = heard
	}
	return ids, nodes.isVoter, nodes.star
}

// hubs returns the nodes that tell this one about the rest of a star, whether they respond or not:
// the other voters, plus the stand-ins for a spoke that reaches no voter.
func (d *Discovery) hubs(nodes roster) []string {
	if !nodes.isSpoke() {
		return nodes.voters
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.spokeSince.IsZero() {
		d.spokeSince = time.Now()
	}

	// Look for a voter that has responded lately. A greeting from the voter does not count, because
	// only responses carry the directory.
	responds := func(id string) bool { return time.Since(d.peers[id].reachedAt) <= heardWithin }
	if slices.ContainsFunc(nodes.voters, responds) {
		return nodes.voters
	}

	// No voter responds. Add the stand-ins, but first give the voters time to respond.
	if time.Since(d.spokeSince) <= heardWithin {
		return nodes.voters
	}
	return slices.Concat(nodes.voters, d.chooseStandIns(nodes))
}

// chooseStandIns returns the first replicas that have not failed lately, in an order that is the
// same on all nodes and does not follow the hosts. d.mu must be held.
func (d *Discovery) chooseStandIns(nodes roster) []string {
	// Compute the order again only when the replicas have changed.
	if !slices.Equal(d.standIns.replicas, nodes.replicas) {
		order := append(slices.Clone(nodes.replicas), d.cfg.NodeID)
		slices.SortFunc(order, func(a, b string) int {
			hashA := sha256.Sum256([]byte(a))
			hashB := sha256.Sum256([]byte(b))
			return bytes.Compare(hashA[:], hashB[:])
		})
		d.standIns.replicas = nodes.replicas
		d.standIns.order = order
	}

	var chosen []string
	for _, id := range d.standIns.order {
		if len(chosen) == standInCount {
			break
		}
		failure := d.standIns.failed[id]
		if failure == nil || time.Now().After(failure.until) {
			chosen = append(chosen, id)
		}
	}
	// This node may be one of the stand-ins, but it does not greet itself.
	return slices.DeleteFunc(chosen, func(id string) bool { return id == d.cfg.NodeID })
}

// standInState is what a spoke keeps to choose its stand-ins.
type standInState struct {
	// replicas are the other replicas for which order was computed.
	replicas []string
	// order has those replicas and this node, sorted by the hash of their IDs.
	order []string
	// failed has the replicas that did not respond as stand-ins.
	failed map[string]*failedStandIn
}

// failedStandIn is the back-off of a stand-in that did not respond.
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

// maySkipGreeting reports whether a regular round may leave a node out. A voter in a star skips a
// replica that keeps greeting it, except once in greetBackEvery.
func (d *Discovery) maySkipGreeting(nodes roster, id string) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	peer := d.peers[id]
	hubToSpoke := nodes.star && nodes.isVoter && !nodes.hasVoter(id)
	if !hubToSpoke {
		return false
	}
	return time.Since(peer.heardAt) <= heardWithin && time.Since(peer.reachedAt) < greetBackEvery
}

// reachedLately reports whether a member responds to this node's greetings. d.mu must be held.
func (d *Discovery) reachedLately(nodes roster, id string) bool {
	limit := 3 * d.GreetEvery
	if nodes.star && !nodes.hasVoter(id) {
		limit += greetBackEvery // it is greeted less often
	}
	return time.Since(d.peers[id].reachedAt) <= limit
}

// contacts returns the nodes that this one greets, and those of them that it asks for their
// directory.
func (d *Discovery) contacts(nodes roster) (ids, hubs []string) {
	if !nodes.isSpoke() {
		return nodes.all(), nil
	}
	hubs = d.hubs(nodes)
	return hubs, hubs
}
