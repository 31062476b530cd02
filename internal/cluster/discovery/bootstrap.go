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
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// bootstrap begins the cluster once exactly the expected nodes see each other.
// Only the one with the smallest id writes the first configuration: there can be
// no two first configurations. The others wait for its Raft messages.
func (d *Discovery) bootstrap(
	ctx context.Context,
	answers map[string]*pb.HelloResponse,
	trouble string,
) (string, error) {
	ids := []string{d.cfg.NodeID}
	for id, answer := range answers {
		if answer.GetBootstrapExpect() == 0 {
			continue // it waits to join, it does not begin
		}
		if int(answer.GetBootstrapExpect()) != d.cfg.BootstrapExpect {
			return "", fmt.Errorf(
				"%w: node %s expects %d nodes, this one %d: give all nodes the same --bootstrap-expect",
				hastate.ErrPrecondition, id, answer.GetBootstrapExpect(), d.cfg.BootstrapExpect,
			)
		}
		ids = append(ids, id)
	}
	slices.Sort(ids)
	if len(ids) > d.cfg.BootstrapExpect {
		return "", fmt.Errorf("%w: %d nodes (%s) are trying to bootstrap a cluster of %d: "+
			"start the extra nodes with --join and without --bootstrap-expect",
			hastate.ErrPrecondition, len(ids), strings.Join(ids, ", "), d.cfg.BootstrapExpect)
	}
	if len(ids) < d.cfg.BootstrapExpect {
		return fmt.Sprintf("%d of %d expected nodes discovered: %s%s",
			len(ids), d.cfg.BootstrapExpect, strings.Join(ids, ", "), trouble), nil
	}
	if why := d.restoreMismatch(ids, answers); why != "" {
		return why, nil
	}
	for id, answer := range answers {
		for _, other := range ids {
			if _, knows := answer.GetKnown()[other]; !knows && answer.GetBootstrapExpect() > 0 {
				return fmt.Sprintf("node %s has not discovered node %s yet", id, other), nil
			}
		}
	}
	for id, answer := range answers {
		for other := range answer.GetKnown() {
			if _, answered := answers[other]; !answered && other != d.cfg.NodeID {
				// It may begin a cluster with some of the same nodes.
				return fmt.Sprintf("node %s also discovered node %s, which does not respond to this node%s",
					id, other, trouble), nil
			}
		}
	}
	if ids[0] != d.cfg.NodeID {
		return waitingFor(answers[ids[0]]), nil
	}
	if d.cfg.Restore != nil {
		return d.bootstrapRestored(ctx, ids, answers)
	}
	return "", d.bootstrapEmpty(ids)
}

func newClusterID() string {
	var raw [8]byte
	_, _ = rand.Read(raw[:]) // it never fails
	return hex.EncodeToString(raw[:])
}

// firstConfiguration is the first configuration of a cluster.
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

// bootstrapEmpty writes the first configuration. The cluster id is on disk before it.
func (d *Discovery) bootstrapEmpty(ids []string) error {
	if d.identity.ClusterID() == "" {
		if err := d.identity.Pin(newClusterID()); err != nil {
			return err
		}
	}
	if err := d.raft.BootstrapCluster(firstConfiguration(ids)).Error(); err != nil && !errors.Is(err, raft.ErrCantBootstrap) {
		return fmt.Errorf("bootstrap the cluster: %w", err)
	}
	d.admission.admit()
	d.log.Info("bootstrapped a new cluster", "cluster", d.identity.ClusterID(), "voters", ids)
	return nil
}
