// SPDX-License-Identifier: Apache-2.0

package node

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/hastate/hastate/instance"
	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/base/tasks"
	"github.com/hastate/hastate/internal/primary/spare"
	pb "github.com/hastate/hastate/proto/hastate/v1"
	"github.com/hastate/hastate/rollout"
)

// leasedPatience is how long a spare that is the primary waits for a moment without requests under its lease.
const leasedPatience = 10 * time.Minute

// restarter is an instance whose model server this node starts: see child.Attach.
type restarter interface {
	Restart() (down, lastStart time.Duration, hopeful bool)
}

// localSpare is the node's instance, if that is on spare GPUs.
type localSpare struct {
	*spare.Controller
	n        *Node
	observer *spare.Observer
}

// openSpare returns the instance that a holder gets for in, which wraps attached.
func (n *Node) openSpare(group string, in, attached instance.Instance) instance.Instance {
	parent, _ := attached.(restarter)
	if parent == nil {
		return in
	}
	n.restarters[group] = parent
	process, ok := attached.(spare.Process)
	if !ok {
		return in
	} else if gpus, _ := process.GPUs(); gpus == "" {
		return in
	}
	s := &localSpare{n: n}
	s.observer = &spare.Observer{NodeID: n.cfg.NodeID, Group: group, Cluster: s.cluster, Answers: n.answers, Canvass: s.canvass}
	s.Controller = spare.New(spare.Config{
		NodeID: n.cfg.NodeID, Group: group, Instance: in, Process: process, View: s.observer.View,
		Join: func() { n.holders[group].Join() }, Drain: s.drain, Logger: n.log,
	})
	n.spares[group] = s
	n.tasks.Add(tasks.NodeCritical, "spare of "+group, func(ctx context.Context) error {
		var observing sync.WaitGroup
		defer observing.Wait()
		observing.Go(func() { s.observer.Run(ctx, s.Status) })
		_, lastStart, _ := parent.Restart()
		s.Run(ctx, lastStart)
		return nil
	})
	return s.Controller
}

func (n *Node) answers(node string) bool {
	return node == n.cfg.NodeID || n.members.Answers(raft.ServerID(node))
}

func (s *localSpare) cluster() spare.Cluster {
	n, group := s.n, s.observer.Group
	r, _ := n.machine.Rollout(group)
	c := spare.Cluster{Instances: n.machine.Instances("")}
	c.Model, c.Rollout = n.Wanted(group), rollout.Active(r)
	c.Current, _ = n.Ready()
	if p := (groupsSeen{n}).recorded(group); !p.Silent {
		c.Primary = p.Node
	}
	return c
}

func (s *localSpare) canvass(ctx context.Context, node string, req *pb.CanvassRequest) (*pb.CanvassResponse, error) {
	return peers{s.n}.Canvass(ctx, node, req)
}

// drain implements spare.Config.Drain. The primary role goes first, so that the spare serves until another server has it.
func (s *localSpare) drain(ctx context.Context, hurry func() bool) error {
	n, group := s.n, s.observer.Group
	h := n.holders[group]
	// A switchover cuts what outlasts the drain time. In a pool, few requests run under the lease, so they can be waited for.
	if n.serverLoad(group).GetInPool() {
		limited, cancel := context.WithTimeout(ctx, leasedPatience)
		_ = retry.Poll(limited, 100*time.Millisecond, func() bool { return n.gate.Running(group) == 0 }) // the rest get the drain time
		cancel()
	}
	for backoff := (retry.Backoff{First: 50 * time.Millisecond, Max: 2 * time.Second}); !h.Rest(); {
		if _, primary := h.Primary(); primary && ctx.Err() == nil {
			// A switchover that has begun must not be abandoned halfway.
			limited, cancel := context.WithTimeout(context.WithoutCancel(ctx), n.leaveTimeout())
			if _, err := n.services.LocalSwitchover(limited, &pb.SwitchoverRequest{Group: group, Reason: "the spare steps back"}); err != nil {
				n.log.Warn("the spare cannot hand over the primary role yet", "group", group, "error", err)
			}
			cancel()
		}
		if err := backoff.Wait(ctx); err != nil {
			return err
		}
	}
	err := n.gate.Vacate(ctx, group, n.stopDrain(group), hurry)
	if err != nil {
		h.Join()
	}
	return err
}

// describeForSpares adds what spares need to know to a canvass response.
func (n *Node) describeForSpares(group string, r *pb.CanvassResponse) {
	if s := n.spares[group]; s != nil {
		r.Spare = s.Status()
	} else if parent := n.restarters[group]; parent != nil {
		down, lastStart, hopeful := parent.Restart()
		r.DownMs, r.LastStartMs, r.Restarting = clock.Millis(down), clock.Millis(lastStart), hopeful
	}
	r.RequestsRunning = n.serverLoad(group).GetRunning()
}

// serverLoad returns that of a group's local instance, or nil without a gate.
func (n *Node) serverLoad(group string) *pb.ServerLoad {
	for _, load := range n.traffic.LastMinute().GetGroups() {
		if load.GetGroup() == group {
			return load.GetServer()
		}
	}
	return nil
}

// expectsServer reports whether a spare knows that a group is about to get a server.
func (n *Node) expectsServer(group string) bool {
	_, leader := n.Leader()
	return leader != "" && slices.ContainsFunc(n.machine.Instances(group), func(in *pb.Instance) bool {
		return spare.Expects(spare.StateOf(in)) && n.answers(in.GetNodeId())
	})
}

// reportQueues tells the spares of each group whose requests wait here, until ctx ends.
func (n *Node) reportQueues(ctx context.Context, appGates func() []*pb.AppGateStatus) error {
	for retry.Sleep(ctx, spare.ReportInterval) == nil {
		loads := n.traffic.LastMinute().GetGroups()
		for _, app := range appGates() {
			loads = append(loads, app.GetTraffic().GetGroups()...)
		}
		queued := map[string]bool{}
		for _, load := range loads {
			if load.GetQueued() > 0 || load.GetServer().GetInPool() && load.GetServer().GetWaiting() > 0 {
				queued[load.GetGroup()] = true
			}
		}
		limited, cancel := context.WithTimeout(ctx, spare.ReportInterval)
		var sending sync.WaitGroup
		for group := range queued {
			for _, in := range n.machine.Instances(group) {
				if spare.Is(in) && n.answers(in.GetNodeId()) {
					sending.Go(func() {
						n.sendHealth(limited, in.GetNodeId(), &pb.ReportHealthRequest{Report: &pb.ReportHealthRequest_QueuedGroup{QueuedGroup: group}})
					})
				}
			}
		}
		sending.Wait()
		cancel()
	}
	return nil
}

// trySpare implements drill.Server.TrySpare.
func (n *Node) trySpare(group string) {
	if s := n.spares[group]; s != nil {
		s.Try()
	}
}
