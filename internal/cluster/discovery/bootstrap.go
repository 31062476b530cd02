// SPDX-License-Identifier: Apache-2.0

package discovery

import (
	"context"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/hashicorp/raft"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/peerpb"
)

// bootstrap starts a new cluster once exactly the expected founders see each other. Until then it
// returns why it waits, which may end with trouble, the survey's list of failed addresses. Only the
// founder with the smallest ID writes the first configuration, so that there cannot be two. The
// others wait for its Raft messages.
func (d *Discovery) bootstrap(
	ctx context.Context,
	answers map[string]*peerpb.HelloResponse,
	trouble string,
) (string, error) {
	founders, err := d.foundersIn(answers)
	if err != nil {
		return "", err
	}

	// Wait until all founders are there and agree.
	if len(founders) < d.cfg.BootstrapExpect {
		return fmt.Sprintf("%d of %d expected nodes discovered: %s%s",
			len(founders), d.cfg.BootstrapExpect, strings.Join(founders, ", "), trouble), nil
	}
	if why := d.restoreMismatch(founders, answers); why != "" {
		return why, nil
	}
	if why := d.viewMismatch(founders, answers, trouble); why != "" {
		return why, nil
	}

	if first := founders[0]; first != d.cfg.NodeID {
		return waitingFor(answers[first]), nil
	}
	if d.cfg.Restore != nil {
		return d.bootstrapRestored(ctx, founders, answers)
	}
	return "", d.bootstrapEmpty(founders)
}

// foundersIn returns the sorted IDs of this node and the founders among the answers. It fails if
// they expect different cluster sizes, or if there are too many of them.
func (d *Discovery) foundersIn(answers map[string]*peerpb.HelloResponse) ([]string, error) {
	ids := []string{d.cfg.NodeID}
	for id, answer := range answers {
		expect := int(answer.GetBootstrapExpect())
		if expect == 0 {
			continue // it is no founder, and only waits to join
		}
		if expect != d.cfg.BootstrapExpect {
			return nil, fmt.Errorf(
				"%w: node %s expects %d nodes, this one %d: give all nodes the same --bootstrap-expect",
				hastate.ErrPrecondition, id, answer.GetBootstrapExpect(), d.cfg.BootstrapExpect,
			)
		}
		ids = append(ids, id)
	}
	slices.Sort(ids)
	if len(ids) > d.cfg.BootstrapExpect {
		return nil, fmt.Errorf("%w: %d nodes (%s) are trying to bootstrap a cluster of %d: "+
			"start the extra nodes with --join and without --bootstrap-expect",
			hastate.ErrPrecondition, len(ids), strings.Join(ids, ", "), d.cfg.BootstrapExpect)
	}
	return ids, nil
}

// viewMismatch says how another node's view of its peers differs from this node's, or returns
// empty.
func (d *Discovery) viewMismatch(founders []string, answers map[string]*peerpb.HelloResponse, trouble string) string {
	// Each founder must know all the others.
	for id, answer := range answers {
		if answer.GetBootstrapExpect() == 0 {
			continue // it is no founder
		}
		for _, other := range founders {
			if _, knows := answer.GetKnown()[other]; !knows {
				return fmt.Sprintf("node %s has not discovered node %s yet", id, other)
			}
		}
	}

	// This node must reach every node that the others know. One that it cannot reach could
	// bootstrap a second cluster with some of the same founders.
	for id, answer := range answers {
		for other := range answer.GetKnown() {
			if _, answered := answers[other]; !answered && other != d.cfg.NodeID {
				return fmt.Sprintf("node %s also discovered node %s, which does not respond to this node%s",
					id, other, trouble)
			}
		}
	}
	return ""
}

func newClusterID() string {
	var raw [8]byte
	_, _ = rand.Read(raw[:]) // it never fails
	return hex.EncodeToString(raw[:])
}

// firstConfiguration returns a Raft configuration in which the given nodes are the voters.
func firstConfiguration(ids []string) (configuration raft.Configuration) {
	for _, id := range ids {
		configuration.Servers = append(configuration.Servers, raft.Server{
			Suffrage: raft.Voter,
			ID:       raft.ServerID(id),
			Address:  raft.ServerAddress(id),
		})
	}
	return configuration
}

// bootstrapEmpty saves a new cluster ID, and then writes the first configuration.
func (d *Discovery) bootstrapEmpty(ids []string) error {
	if d.identity.ClusterID() == "" {
		if err := d.identity.Pin(newClusterID()); err != nil {
			return err
		}
	}
	// ErrCantBootstrap means that Raft has state already.
	err := d.raft.BootstrapCluster(firstConfiguration(ids)).Error()
	if err != nil && !errors.Is(err, raft.ErrCantBootstrap) {
		return fmt.Errorf("bootstrap the cluster: %w", err)
	}
	d.admission.admit()
	d.log.Info("bootstrapped a new cluster", "cluster", d.identity.ClusterID(), "voters", ids)
	return nil
}
