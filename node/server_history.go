// SPDX-License-Identifier: Apache-2.0

package node

import (
	"cmp"
	"context"
	"time"

	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/base/tasks"
	"github.com/hastate/hastate/internal/engine/adapter"
	"github.com/hastate/hastate/internal/engine/serverlog"
	"github.com/hastate/hastate/internal/observe/describe"
	"github.com/hastate/hastate/internal/primary/rollout"
	"github.com/hastate/hastate/internal/status/condition"
	"github.com/hastate/hastate/internal/status/problem"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// serviceInterval is how often a node notes whether its servers are in service.
const serviceInterval = time.Second

// openServerLog begins the history of a group's local server.
func (n *Node) openServerLog(group string, in adapter.Instance) {
	history := &serverlog.Log{}
	if parent, ok := in.(interface{ ServerLog() *serverlog.Log }); ok {
		history = parent.ServerLog()
	}
	n.serverLogs[group] = history
	n.tasks.Add(tasks.NodeOptional, "record the server's history in group "+group, func(ctx context.Context) error {
		n.watchService(ctx, group, history)
		return nil
	})
}

// watchService records when a server leaves service and when it returns, until ctx ends.
func (n *Node) watchService(ctx context.Context, group string, history *serverlog.Log) {
	// A server of an unbalanced group is never in a pool, and is in service if it is ready.
	wasInPool := false
	for retry.Sleep(ctx, clock.InAligned(serviceInterval)) == nil {
		inPool := n.serverLoad(group).GetInPool()
		wasInPool = wasInPool || inPool
		status := n.holders[group].Status().Status
		switch {
		case !condition.Serves(status.State, status.Code):
			history.OutOfService(cmp.Or(status.Reason, describe.Enum("INSTANCE_STATE_", status.State)))
		case wasInPool && !inPool:
			history.OutOfService(n.whyNotInPool(group))
		default:
			history.InService()
		}
	}
}

// whyNotInPool says why a server that is ready gets no balanced requests.
func (n *Node) whyNotInPool(group string) string {
	current, _ := n.machine.Rollout(group)
	switch {
	case rollout.Active(current):
		return "drained for a rollout"
	case n.drills.isolation.Active():
		return "isolated by a drill"
	}
	return "drained, or its model is not the pool's"
}

// crashProblems names the local servers that crash again and again.
func (n *Node) crashProblems() (problems []problem.Problem) {
	for _, in := range n.cfg.Instances {
		problems = append(problems, n.serverLogs[in.Group].Problems(in.Group, n.cfg.NodeID)...)
	}
	return problems
}

// uptimes summarizes the histories of the local servers.
func (n *Node) uptimes() (all []*pb.ServerUptime) {
	for group, history := range n.serverLogs {
		all = append(all, history.Uptime(group, n.cfg.NodeID))
	}
	return all
}

// serverEvents implements api.Config.ServerEvents. A voter adds the nodes that it has missed.
func (n *Node) serverEvents(group string) (events []*pb.ServerEvent) {
	if history := n.serverLogs[group]; history != nil {
		events = history.Events(group, n.cfg.NodeID)
	}
	return append(events, n.trend.Group(group).GetLostServers()...)
}
