// SPDX-License-Identifier: Apache-2.0

package node

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/gate"
	"github.com/hastate/hastate/instance"
	"github.com/hastate/hastate/internal/primary/failsafe"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// openFailsafe builds what keeps primaries in service while the log makes no progress.
func (n *Node) openFailsafe() error {
	n.promises = failsafe.New(failsafe.Config{
		State: n.machine, Raft: n.consensus, Suspended: n.mustNotLead, StorageFailure: n.storageFailure, Ask: n.askPromise, Clock: n.cfg.Clock,
		CanGrant: func() bool { return n.Leading() && n.consensus.Serving() },
	})
	n.locator = &failsafe.Locator{
		Profile: n.cfg.Profile, Stale: n.routesStale, Describe: n.consensus.DescribePeer, Found: func() { n.gate.PrimaryChanged() },
		Peers: func() []string { return slices.Collect(maps.Keys(n.gates.all())) },
	}
	return nil
}

func (n *Node) askPromise(ctx context.Context, voter string, req *pb.PromiseRequest) error {
	if voter == n.cfg.NodeID {
		return n.promises.Give(req)
	}
	conn, err := n.transport.Conn(raft.ServerID(voter))
	if err != nil {
		return err
	}
	_, err = pb.NewLeaseServiceClient(conn).Promise(ctx, req)
	return hastate.FromStatus(err)
}

// routesStale reports whether the local state may not show the primaries of the gate's groups.
func (n *Node) routesStale() bool {
	asOf, known := n.reads.FreshAsOf()
	return !known || n.storageFailure() != nil || n.cfg.Clock.Now().Sub(asOf) > n.cfg.Profile.Lease || slices.ContainsFunc(n.gate.Groups(), func(group string) bool {
		g, _ := n.machine.Group(group)
		late, _ := n.services.Overdue(g)
		return late
	})
}

// sighted returns the primary that another node has reported for a group, if that is newer than p,
// which is what the local state shows.
func (n *Node) sighted(group string, p gate.Primary) gate.Primary {
	s, ok := n.locator.Primary(group)
	if !ok || s.Epoch < p.Epoch || s.Epoch == p.Epoch && (p.Node != "" || p.Holder == "") {
		return p
	}
	return gate.Primary{Node: s.Node, Holder: s.Node, Epoch: s.Epoch, Exists: true, Silent: time.Since(s.At) > 2*n.cfg.Profile.Renew}
}

// maxPause is how long an instance's responses may wait for a lapsed lease to return.
func (n *Node) maxPause(in InstanceConfig) time.Duration {
	if in.Attach.Fence != instance.FenceGate {
		return 0
	}
	return cmp.Or(n.cfg.Gate.Limits.HoldTime, gate.DefaultLimits.HoldTime)
}

// leaseServer implements pb.LeaseServiceServer.
type leaseServer struct {
	pb.UnimplementedLeaseServiceServer
	n *Node
}

func (s leaseServer) Promise(_ context.Context, req *pb.PromiseRequest) (*pb.PromiseResponse, error) {
	return &pb.PromiseResponse{}, s.n.promises.Give(req)
}

func (s leaseServer) DescribeNode(context.Context, *pb.DescribeNodeRequest) (*pb.DescribeNodeResponse, error) {
	d := s.n.consensus.Describe()
	d.PrimaryEpochs = map[string]uint64{}
	for group, h := range s.n.holders {
		if epoch, ok := h.Primary(); ok {
			d.PrimaryEpochs[group] = epoch
		}
	}
	return d, nil
}
