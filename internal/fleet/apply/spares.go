// SPDX-License-Identifier: Apache-2.0

package apply

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/fleet/provision"
	"github.com/hastate/hastate/internal/primary/spare"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// startSpares starts a spare for each model whose only server is about to restart, and waits until
// it serves. restarting has the node IDs of the servers. The spares stay until release is called.
// A spare that cannot serve is only a warning, because the change may be its repair.
func (r *Run) startSpares(ctx context.Context, restarting []string) (release func()) {
	return r.startSparesFor(ctx, func(group string) []string {
		if _, stays := r.Plan.Models[group]; !stays {
			return nil
		}
		return sparesToCover(r.status, group, restarting)
	})
}

// startSparesFor starts, for each model, the first of its candidates that can serve.
func (r *Run) startSparesFor(ctx context.Context, candidates func(group string) []string) (release func()) {
	ctx, cancel := context.WithCancel(ctx)
	var renewals sync.WaitGroup
	for _, group := range r.status.GetGroups() {
		name := group.GetName()
		reserve := r.startOneSpare(ctx, name, candidates(name))
		if reserve == nil {
			continue
		}
		renewals.Go(func() {
			defer reserve.Release(ctx)
			for retry.Sleep(ctx, spare.ReserveTime/6) == nil {
				_, _ = reserve(ctx, spare.ReserveTime) // several may fail before the reservation expires
			}
		})
	}
	return func() {
		cancel()
		renewals.Wait()
	}
}

// sparesToCover returns the node IDs of a group's reachable spares, best first, if its only ready
// server is among those that restart.
func sparesToCover(status *pb.StatusResponse, group string, restarting []string) (spares []string) {
	ready, _ := serversOfGroup(status, group)
	for _, record := range spare.InOrderOfUse(status.GetInstances()) {
		if record.GetGroup() == group && findMember(status, record.GetNodeId()).GetReachable() {
			spares = append(spares, record.GetNodeId())
		}
	}
	// A spare that serves now could leave at any moment, so it needs a reservation too.
	ready = slices.DeleteFunc(ready, func(id string) bool { return slices.Contains(spares, id) })
	if len(ready) != 1 || !slices.Contains(restarting, ready[0]) {
		return nil
	}
	return spares
}

// startOneSpare tries spares in turn. It returns the reserver of the first that serves, or nil.
func (r *Run) startOneSpare(ctx context.Context, group string, spares []string) spare.Reserver {
	for _, node := range spares {
		r.report(fmt.Sprintf("%s: starting the spare %s, which serves during the change", group, node))
		reserve := r.cluster.spareReserver(group, node)
		if err := reserve.Summon(ctx); err != nil {
			r.report(fmt.Sprintf("%s: the spare %s cannot serve: %s", group, node, hastate.Reason(err)))
			continue
		}
		// Gates learn of the spare from its record. If that is late, requests only wait for it.
		_ = r.awaitStatus(ctx, recoveryTimeout, func(status *pb.StatusResponse) error {
			if ready, _ := serversOfGroup(status, group); !slices.Contains(ready, node) {
				return fmt.Errorf("the spare %s is not ready", node)
			}
			return nil
		})
		return reserve
	}
	if len(spares) > 0 {
		r.report(fmt.Sprintf("warning: no spare of %s can serve, so it pauses unless it has another server", group))
	}
	return nil
}

func (c cluster) spareReserver(group, node string) spare.Reserver {
	return func(ctx context.Context, length time.Duration) (*pb.Spare, error) {
		response, err := call(ctx, c, pb.NewDrillServiceClient, pb.DrillServiceClient.StartDrill, &pb.StartDrillRequest{
			Group:         group,
			StartSpares:   true,
			ReserveNodeId: node,
			ReserveMs:     uint32(length.Milliseconds()),
		})
		return response.GetSpare(), err
	}
}

// sparesLast moves the hosts to the end on which only working spares change. Those then cover the
// other hosts' installs with a command that is known to work. differences is by host ID.
func (r *Run) sparesLast(hosts []provision.Host, differences map[string]provision.Difference) {
	covers := map[string]bool{}
	for _, record := range r.status.GetInstances() {
		covers[record.GetNodeId()] = spare.Is(record) && spare.Covers(spare.StateOf(record))
	}
	var first, last []provision.Host
	for _, h := range hosts {
		difference := differences[h.ID]
		stopsOthers := slices.ContainsFunc(difference.Interrupted, func(id string) bool { return !covers[id] })
		if len(difference.Interrupted) > 0 && !stopsOthers && len(difference.Gained) == 0 {
			last = append(last, h)
		} else {
			first = append(first, h)
		}
	}
	copy(hosts, slices.Concat(first, last))
}
