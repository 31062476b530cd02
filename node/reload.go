// SPDX-License-Identifier: Apache-2.0

package node

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/engine/adapter"
	"github.com/hastate/hastate/internal/gate/routing"
	"github.com/hastate/hastate/internal/reload"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// ErrReload as the cause of Run's context makes the node hand over as usual, but leave its gate
// running. Call PrepareReload before, and CloseForReload after.
var ErrReload = errors.New("the node is reloading")

// RequestReload asks the program to reopen this node with the same configuration. It does not
// block.
func (n *Node) RequestReload() { retry.Wake(n.reloadWanted) }

// ReloadRequested receives a value after RequestReload.
func (n *Node) ReloadRequested() <-chan struct{} { return n.reloadWanted }

// PrepareReload drains the local model servers. After an error the node serves as before.
// With force, requests that cannot move are no reason to fail.
func (n *Node) PrepareReload(ctx context.Context, force bool) error {
	if what, d := n.consensus.StorageStall(); what != "" {
		return fmt.Errorf("%s has been stalled for %v: check the disk", what, d.Round(time.Millisecond))
	}
	if n.gate == nil {
		return nil
	}
	if !force && !reload.ServersKept(ctx) {
		resume := n.finishUnmovable(ctx)
		defer resume() // by then, Quiesce keeps requests away, or has failed
	}
	if err := n.gate.Quiesce(n.planKeptRoles(ctx), n.stopDrain, force); err != nil {
		return fmt.Errorf(
			"%w: try again, raise it with 'hactl group set', or interrupt them with 'hanode reload --force'",
			err,
		)
	}
	return nil
}

// reloadDrain is stopDrain after PrepareReload, which has waited for the gate's requests.
func (n *Node) reloadDrain(group string) time.Duration {
	if slices.ContainsFunc(n.cfg.Instances, func(in InstanceConfig) bool {
		return in.Group == group && in.Attach.Fence == adapter.FenceGate
	}) {
		return min(time.Second, n.stopDrain(group))
	}
	return n.stopDrain(group)
}

// serveGate runs the gate until ctx ends, and beyond that in a reload.
func (n *Node) serveGate(ctx context.Context) error {
	running, cancel := context.WithCancel(context.WithoutCancel(ctx))
	done := make(chan error, 1)
	listener := n.gateListener
	go func() {
		done <- n.gate.Run(running, listener)
		close(done)
	}()
	n.stopGate = func() error {
		cancel()
		return <-done
	}
	select {
	case err := <-done:
		return err
	case <-ctx.Done():
	}
	if n.gate.Retiring() {
		return nil
	}
	return n.stopGate()
}

// detachGate makes the gate independent of this node. It first waits for the new primaries, because
// the gate learns nothing more until the next process is up.
func (n *Node) detachGate(ctx context.Context) {
	seen := groupsSeen{n}
	retry.PollFor(ctx, handoffTime/2, n.cfg.Profile.Commit, func() bool {
		return !slices.ContainsFunc(n.cfg.Instances, func(in InstanceConfig) bool {
			primary := seen.Primary(in.Group).Node
			return !n.keepsRole(in.Group) && (primary == "" || primary == n.cfg.NodeID) &&
				slices.ContainsFunc(seen.ready(in.Group), func(id string) bool { return id != n.cfg.NodeID })
		})
	})
	n.gate.Follow(n.routingTable(n.gates.all()))
	n.shareRunning()
}

// RoutingTable returns the routes for the gate of a previous process of this node, or nil if none
// are known. They include the secrets with which gates authenticate each other.
func (n *Node) RoutingTable() *routing.Table {
	if _, caughtUp := n.reads.FreshAsOf(); !caughtUp || n.gate == nil || n.gate.Retiring() {
		return nil
	}
	own := n.helloToMember().GetGate()
	peers := map[string]routing.Peer{
		n.cfg.NodeID: {Address: n.GateAddress(), Pass: own.GetPass(), Certificate: string(own.GetCertificateSha256())},
	}
	maps.Copy(peers, n.gates.all())
	return n.routingTable(peers)
}

func (n *Node) routingTable(peers map[string]routing.Peer) *routing.Table {
	return n.gate.Table(n.routedGroups(), peers)
}

func (n *Node) routedGroups() []string {
	var groups []string
	if n.gate != nil {
		groups = n.gate.Groups() // failed storage lists none
	}
	for _, g := range n.machine.Groups() {
		groups = append(groups, g.GetName())
	}
	return groups
}

// Pending returns what keeps this node or one of its model servers from being ready, or "".
func (n *Node) Pending() string {
	if ready, why := n.Ready(); !ready {
		return why
	}
	usable := []pb.InstanceState{
		pb.InstanceState_INSTANCE_STATE_READY, pb.InstanceState_INSTANCE_STATE_WARM,
		pb.InstanceState_INSTANCE_STATE_LIVE,
	}
	for group, h := range n.holders {
		s := h.Status()
		recorded, _ := n.machine.Instance(group, n.cfg.NodeID)
		if s.Unclean || !slices.Contains(usable, s.Status.State) || recorded.GetState() != s.Status.State {
			return fmt.Sprintf("the model server of group %s is not ready: see 'hactl status'", group)
		}
	}
	return ""
}

// CloseForReload is Close, except for the gate, which keeps accepting connections. retire makes it
// stop that, and waits for its requests, which follow the next process's routes.
func (n *Node) CloseForReload() (retire func(ctx context.Context, routes func() *routing.Table) error, err error) {
	n.services.Wait()
	responses := n.gateClient
	n.gateClient = nil
	n.gateListener = nil
	return func(ctx context.Context, routes func() *routing.Table) (err error) {
		if n.gate != nil {
			poll := func() *routing.Table {
				n.shareRunning()
				return routes()
			}
			err = errors.Join(n.gate.Retire(ctx, poll), n.stopGate())
			n.shareRunning()
		}
		if responses != nil {
			err = errors.Join(err, responses.Close())
		}
		return err
	}, n.Close()
}
