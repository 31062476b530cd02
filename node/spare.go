// SPDX-License-Identifier: Apache-2.0

package node

import (
	"context"
	"encoding/json"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/base/tasks"
	"github.com/hastate/hastate/internal/engine/adapter"
	"github.com/hastate/hastate/internal/gate/routing"
	"github.com/hastate/hastate/internal/peerpb"
	"github.com/hastate/hastate/internal/primary/rollout"
	"github.com/hastate/hastate/internal/primary/spare"
	"github.com/hastate/hastate/internal/state/cause"
	"github.com/hastate/hastate/internal/status/condition"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// leasedPoll is how often a spare that is leaving looks at the requests under its lease.
const leasedPoll = 100 * time.Millisecond

// restarter is an instance whose model server this node starts: see child.Attach.
type restarter interface {
	Restart() (down, lastStart time.Duration, hopeful bool)
	Starting() bool
}

// spareProcess is such an instance that can be a spare.
type spareProcess interface {
	restarter
	spare.Process
	// SpareMemory returns what the node's previous process passed to KeepSpareMemory, or nil.
	SpareMemory() (memory []byte, sameServer bool)
	KeepSpareMemory(memory []byte)
}

// localSpare is the node's instance, if that is on spare GPUs.
type localSpare struct {
	*spare.Controller
	n        *Node
	observer *spare.Observer
}

// openSpare returns the instance that a holder gets for in, which wraps attached.
func (n *Node) openSpare(group string, in, attached adapter.Instance) adapter.Instance {
	parent, _ := attached.(restarter)
	if parent == nil {
		return in
	}
	n.restarters[group] = parent
	process, ok := attached.(spareProcess)
	if !ok {
		return in
	}
	if gpus, _ := process.GPUs(); gpus == "" {
		return in
	}
	s := &localSpare{n: n}
	s.observer = &spare.Observer{
		NodeID:  n.cfg.NodeID,
		Group:   group,
		Cluster: s.cluster,
		Answers: n.answers,
		Canvass: s.canvass,
	}
	s.Controller = spare.New(spare.Config{
		NodeID: n.cfg.NodeID, Group: group, Instance: in, Process: process, View: s.observer.View,
		Join: func() { n.holders[group].Join() }, Drain: s.drain, Logger: n.log,
	})
	n.spares[group] = s
	n.tasks.Add(tasks.NodeCritical, "spare of "+group, func(ctx context.Context) error {
		var observing sync.WaitGroup
		defer observing.Wait()
		s.Restore(inheritedMemory(process))
		observing.Go(func() { s.observer.Run(ctx, s.Status) })
		s.Run(ctx)
		memory, err := json.Marshal(s.Memory())
		process.KeepSpareMemory(memory)
		return err
	})
	return s.Controller
}

// inheritedMemory returns what a spare knew before its node was reloaded.
func inheritedMemory(process spareProcess) spare.Memory {
	var memory spare.Memory
	encoded, sameServer := process.SpareMemory()
	if json.Unmarshal(encoded, &memory) != nil {
		return spare.FirstMemory()
	}
	if !sameServer {
		return memory.ForChangedServer()
	}
	return memory
}

func (n *Node) answers(node string) bool {
	return node == n.cfg.NodeID || n.members.Answers(raft.ServerID(node))
}

func (s *localSpare) cluster() spare.Cluster {
	n := s.n
	group := s.observer.Group
	r, _ := n.machine.Rollout(group)
	c := spare.Cluster{
		Instances: n.machine.Instances(""),
		Model:     n.Wanted(group),
		Rollout:   rollout.Active(r),
		Enlisted:  spare.Enlisted(r, n.cfg.NodeID),
	}
	c.Current, _ = n.Ready()
	if p := (groupsSeen{n}).recorded(group); !p.Silent {
		c.Primary = p.Node
	}
	return c
}

func (s *localSpare) canvass(
	ctx context.Context,
	node string,
	req *peerpb.CanvassRequest,
) (*peerpb.CanvassResponse, error) {
	return peers{s.n}.Canvass(ctx, node, req)
}

// drain implements spare.Config.Drain. The primary role goes first, so that the spare serves until
// another server has it.
func (s *localSpare) drain(ctx context.Context, hurry func() bool) error {
	n := s.n
	group := s.observer.Group
	h := n.holders[group]
	due := func() bool { return n.gate.Running(group) == 0 || hurry() }
	if n.serverLoad(group).GetInPool() { // few requests run under the lease, so they can be waited for
		retry.PollFor(ctx, spare.DrainTime, leasedPoll, due)
	}
	// New requests wait during each switchover, so a canceled one is not repeated at once.
	pauses := retry.Backoff{First: n.stopDrain(group), Max: spare.DrainTime}
	for backoff := (retry.Backoff{First: 50 * time.Millisecond, Max: 2 * time.Second}); !h.Rest(); {
		if epoch, primary := h.Primary(); primary && ctx.Err() == nil && s.stepBack(ctx, epoch, hurry) {
			retry.PollFor(ctx, pauses.Next(), leasedPoll, due)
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

// stepBack hands over the primary role in a switchover that waits for running requests, while new
// ones wait for it. Only a greater need justifies that beyond the group's drain time. Otherwise it
// cancels the switchover then, and reports that.
func (s *localSpare) stepBack(ctx context.Context, epoch uint64, hurry func() bool) (canceled bool) {
	n := s.n
	group := s.observer.Group
	h := n.holders[group]
	// A switchover that has begun must not be abandoned halfway.
	switching, end := context.WithTimeout(context.WithoutCancel(ctx), spare.DrainTime+n.leaveTimeout())
	var watching sync.WaitGroup
	watching.Go(func() {
		defer end()
		for retry.Sleep(switching, leasedPoll) == nil && !canceled && ctx.Err() == nil {
			if h.Draining().GetForMs() >= clock.Millis(n.stopDrain(group)) && !hurry() {
				canceled = s.cancelStepBack(ctx, epoch)
			}
		}
		if !canceled && switching.Err() == nil { // it is needed again, or its node stops
			retry.PollFor(switching, n.leaveTimeout(), leasedPoll, func() bool {
				canceled = s.cancelStepBack(ctx, epoch)
				return canceled
			})
		}
		_ = retry.Sleep(switching, handoffTime) // for the leader's response
	})
	_, err := n.services.LocalSwitchover(switching, &pb.SwitchoverRequest{Group: group, Reason: cause.StepsBackText})
	end()
	watching.Wait()
	if canceled {
		n.log.Info("the spare stays the primary for its running requests", "group", group)
	} else if err != nil {
		n.log.Warn("the spare cannot hand over the primary role yet", "group", group, "error", err)
	}
	return canceled
}

// cancelStepBack reports whether the spare serves again. It leaves an operator's switchover alone.
func (s *localSpare) cancelStepBack(ctx context.Context, epoch uint64) bool {
	h := s.n.holders[s.observer.Group]
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), handoffTime)
	defer cancel()
	return cause.StepsBack(h.Draining().GetReason()) &&
		h.CancelDrain(ctx, &peerpb.CancelDrainRequest{Group: s.observer.Group, Epoch: epoch}).GetServes()
}

// describeForSpares adds what spares need to know to a canvass response. It first makes the
// reservation that the request may ask for.
func (n *Node) describeForSpares(group string, req *peerpb.CanvassRequest, r *peerpb.CanvassResponse) {
	if req.ReserveSpareMs != nil {
		n.reserveSpare(group, time.Duration(req.GetReserveSpareMs())*time.Millisecond)
	}
	if s := n.spares[group]; s != nil {
		r.Spare = s.Status()
	} else if parent := n.restarters[group]; parent != nil {
		down, lastStart, hopeful := parent.Restart()
		r.DownMs = clock.Millis(down)
		r.LastStartMs = clock.Millis(lastStart)
		r.Restarting = hopeful
		r.Starting = parent.Starting()
	}
	r.RequestsRunning = n.serverLoad(group).GetRunning()
}

// serverLoad returns that of a group's local instance, or nil without a gate.
func (n *Node) serverLoad(group string) *pb.ServerLoad {
	return n.groupLoad(group).GetServer()
}

// addOutlook adds to p whether a group has a spare, whether one has failed, and whether the group is
// about to get a server, or another primary than a spare.
func (n *Node) addOutlook(group string, p *routing.Primary) {
	expectsServer := false
	expectsRestart := false
	for _, in := range n.machine.Instances(group) {
		if p.Node == "" && condition.WarmsUp(in) && n.answers(in.GetNodeId()) {
			expectsServer = true
		}
		if condition.Restarts(in) && n.answers(in.GetNodeId()) {
			expectsRestart = true
		}
		state := spare.StateOf(in)
		if state == "" {
			continue
		}
		inContact := n.answers(in.GetNodeId())
		isComing := p.Node == "" && spare.Expects(state) && inContact
		handsOver := state == spare.Leaving && in.GetNodeId() == p.Node
		p.HasSpare = p.HasSpare || inContact
		p.SpareFailed = p.SpareFailed || (p.Node == "" && state == spare.Failed)
		expectsServer = expectsServer || isComing || handsOver
	}
	if expectsServer || expectsRestart {
		_, leader := n.Leader()
		p.Starting = expectsServer && leader != ""
		p.AnyRestarting = expectsRestart && leader != ""
		p.Restarting = p.AnyRestarting && p.Node == ""
	}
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
						n.sendHealth(limited, in.GetNodeId(), &peerpb.ReportHealthRequest{
							Report: &peerpb.ReportHealthRequest_QueuedGroup{QueuedGroup: group},
						})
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

// reserveSpare implements drill.Server.ReserveSpare.
func (n *Node) reserveSpare(group string, length time.Duration) *pb.Spare {
	if s := n.spares[group]; s != nil {
		return s.Reserve(length)
	}
	return nil
}
