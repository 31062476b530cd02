// SPDX-License-Identifier: Apache-2.0

package discovery

import (
	"errors"
	"fmt"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/status/problem"
)

// removedAdvice is what a node says of itself after a recovery has removed it.
const removedAdvice = "the cluster was recovered without this node ('hactl recover'), so it is no longer a member: " +
	"to rejoin, stop it, move its data directory aside, and start it with --join and without --bootstrap-expect"

var errGeneration = errors.New("a node that a recovery has separated from this one runs there")

// CheckMember sends a client on to its next endpoint if a recovery has removed this node, which
// will never have a leader again.
func (d *Discovery) CheckMember() error {
	if !d.cfg.Generation.Removed() {
		return nil
	}
	return hastate.ToStatus(fmt.Errorf("node %s: %s: %w", d.cfg.NodeID, removedAdvice, &hastate.NotLeaderError{}))
}

// checkGeneration returns an error for a node that must not be treated as a peer because of a
// recovery. It suspends this node if the other knows of a recovery that left this one out.
func (d *Discovery) checkGeneration(peer greeting) error {
	cluster := d.identity.ClusterID()
	if cluster != "" && peer.GetClusterId() == cluster {
		d.learnOfRecovery(peer)
		if peer.GetGeneration() != d.cfg.Generation.Current() {
			return errGeneration // a recovery has separated the two nodes
		}
		d.foreign.clear(peer.GetNodeId()) // it has rejoined
	}
	if peer.GetRecovered() > peer.GetGeneration() {
		return errGeneration // the peer knows that a recovery has removed it
	}
	return nil
}

// learnOfRecovery compares generations with a node of the same cluster. If a recovery has removed
// this node, that suspends it. If one has removed the peer, that is recorded for status.
func (d *Discovery) learnOfRecovery(peer greeting) {
	own := d.cfg.Generation
	justRemoved, err := own.Hear(peer.GetRecovered())
	if justRemoved {
		d.log.Error("this node stops voting and serving, and keeps its data", "reason", removedAdvice)
	}
	if err != nil {
		d.log.Warn("cannot record that this node was removed; it is kept in memory", "error", err)
	}

	// A response that refuses this node's generation has no node ID, so there is none to report.
	peerRemoved := peer.GetGeneration() < own.Recovered() && !own.Removed()
	if peerRemoved && peer.GetNodeId() != "" {
		d.noteForeign(problem.New(problem.FormerMember, problem.Subject{Item: peer.GetNodeId()},
			"former member %.64q at %.256q, which 'hactl recover' removed, is running and is refused",
			peer.GetNodeId(), peer.GetAddress()).
			Fix("to rejoin, stop it, move its data directory aside, and start it with --join"))
	}
}
