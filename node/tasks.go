// SPDX-License-Identifier: Apache-2.0

package node

import (
	"context"

	"github.com/hastate/hastate/internal/base/tasks"
	"github.com/hastate/hastate/internal/cluster/reach"
	"github.com/hastate/hastate/internal/engine/adapter"
)

// addTasks adds the main long-lived goroutines. A task is critical if the node cannot serve, stay
// safe or fail over on time without it. See package tasks for what an optional task can rely on.
func (n *Node) addTasks() error {
	add := n.tasks.Add
	add(tasks.NodeCritical, "serve gRPC", n.serveGRPC)
	if n.httpListener != nil {
		add(tasks.NodeCritical, "serve HTTP", n.serveHTTP) // load balancers find the primary there
	}
	if n.apiListener != nil {
		add(tasks.NodeOptional, "serve the HTTP API", n.serveAPI)
	}
	if n.gate != nil {
		add(tasks.NodeCritical, "serve the gate", n.serveGate)
		add(tasks.NodeOptional, "check the gate's groups", func(ctx context.Context) error {
			return n.missGroups(ctx, missEvery)
		})
		add(tasks.NodeOptional, "check the gate's routes", n.routes.Run)
		n.exposure.requests = make(chan chan struct{})
		add(tasks.NodeOptional, "check where the model servers listen", func(ctx context.Context) error {
			return n.exposure.run(ctx, n.cfg.findExposed)
		})
		for _, in := range n.cfg.Instances {
			if in.Attach.Server == nil && adapter.IsInferencePreset(in.Attach.Kind) {
				add(tasks.NodeOptional, "check resume support of group "+in.Group, func(ctx context.Context) error {
					return n.watchResumeSupport(ctx, in)
				})
			}
		}
	}
	add(tasks.NodeOptional, "locate primaries", n.locator.Run)
	add(tasks.NodeCritical, "notifications", n.consensus.WatchLeadership)
	add(tasks.NodeCritical, "leadership", func(ctx context.Context) error { return n.consensus.Lead(ctx, n.lead) })
	add(tasks.NodeCritical, "propose", n.proposer.Run)
	add(tasks.NodeCritical, "read", n.reads.Run)
	add(tasks.NodeCritical, "freshness", func(ctx context.Context) error {
		// An idle leader answers when it speaks the next time.
		return n.reads.KeepFresh(ctx, n.cfg.Profile.Heartbeat-n.cfg.Profile.Quiet)
	})
	add(tasks.NodeCritical, "join", n.discovery.Enter)
	add(tasks.NodeCritical, "kick", n.consensus.Kick)
	transferStuck := n.batcher.TransferStuck
	if n.cfg.Faults.TransferStuck != nil {
		transferStuck = n.cfg.Faults.TransferStuck
	}
	add(tasks.NodeCritical, "watchdog", func(ctx context.Context) error {
		return n.consensus.Watchdog(ctx, transferStuck)
	})
	if n.gate != nil {
		add(tasks.NodeOptional, "outlive a storage failure", n.outliveStorage)
	}
	add(tasks.NodeCritical, "compaction", n.consensus.Compact)
	add(tasks.NodeCritical, "addresses", n.discovery.FollowMembers)
	add(tasks.NodeCritical, "exchange", n.discovery.Exchange)
	add(tasks.NodeCritical, "health", n.services.Run)
	for group, h := range n.holders {
		add(tasks.NodeCritical, "holder of "+group, h.Run)
	}
	add(tasks.NodeOptional, "transfer leadership to a better connected node", reach.Monitor{
		NodeID:      n.cfg.NodeID,
		Members:     n.members,
		MembersOf:   n.services.MembersOf,
		Coordinator: n.coordinator.Load,
		Clock:       n.cfg.Clock,
		Logger:      n.log,
	}.Run)
	add(tasks.NodeOptional, "transfer leadership away from a slow disk", reach.SlowDisk{
		Limit:           n.slowDisk(),
		Latency:         n.dir.Log.Latency,
		Leading:         n.Leading,
		PossibleLeaders: n.consensus.PossibleLeaders,
		Transfer:        n.members.Transfer,
		Logger:          n.log,
	}.Run)
	add(tasks.NodeOptional, "raise the feature level", n.raiseFeatureLevel)
	add(tasks.NodeOptional, "remember the primaries' models", n.watchLastModels)
	for group, watcher := range n.weights.watchers {
		add(tasks.NodeOptional, "identify the weights of "+group, watcher.Run)
	}
	add(tasks.NodeOptional, "remove former instances", n.removeFormerInstances)
	add(tasks.NodeOptional, "store audit entries", n.storeAudit)
	if n.moved {
		add(tasks.NodeOptional, "record the host", func(ctx context.Context) error {
			return n.dir.NotePlace(ctx, n.fingerprint(), n.opened)
		})
	}
	if len(n.cfg.Certificates) > 0 {
		add(tasks.NodeOptional, "reload certificates", n.reloader().Run)
	}
	if n.cfg.ClientTLS != nil {
		add(tasks.NodeOptional, "check TLS handshakes", n.discovery.CheckHandshakes)
	}

	add(tasks.LeaderCritical, "coordinator", func(ctx context.Context) error { return n.coordinator.Load().Run(ctx) })
	// Rollouts share the coordinator's state, so they must end with it.
	add(tasks.LeaderCritical, "rollouts", func(ctx context.Context) error { return n.coordinator.Load().Rollouts(ctx) })
	add(tasks.LeaderOptional, "reconcile membership", n.members.Reconcile)
	add(tasks.LeaderOptional, "expire sessions", n.expire)
	return nil
}
