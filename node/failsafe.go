// SPDX-License-Identifier: Apache-2.0

package node

import (
	"cmp"
	"context"
	"time"

	"github.com/hashicorp/raft"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/engine/adapter"
	"github.com/hastate/hastate/internal/gate/proxy"
	"github.com/hastate/hastate/internal/primary/failsafe"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// openFailsafe builds what keeps primaries in service while the log makes no progress.
func (n *Node) openFailsafe() error {
	n.promises = failsafe.New(failsafe.Config{
		State:          n.machine,
		Raft:           n.consensus,
		Suspended:      n.mustNotLead,
		StorageFailure: n.storageFailure,
		Ask:            n.askPromise,
		Clock:          n.cfg.Clock,
		CanGrant:       func() bool { return n.Leading() && n.consensus.Serving() },
	})
	n.locator = &failsafe.Locator{
		Profile:  n.cfg.Profile,
		Stale:    n.routesStale,
		Peers:    n.locatorPeers,
		Describe: n.describePeer,
		Found: func() {
			if n.gate != nil {
				n.gate.PrimaryChanged()
			}
		},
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

// maxPause is how long an instance's responses may wait for a lapsed lease to return.
func (n *Node) maxPause(in InstanceConfig) time.Duration {
	if in.Attach.Fence != adapter.FenceGate {
		return 0
	}
	return cmp.Or(n.cfg.Gate.Limits.HoldTime, proxy.DefaultLimits.HoldTime)
}

// leaseServer implements pb.LeaseServiceServer.
type leaseServer struct {
	pb.UnimplementedLeaseServiceServer
	n *Node
}

func (s leaseServer) Promise(_ context.Context, req *pb.PromiseRequest) (*pb.PromiseResponse, error) {
	return &pb.PromiseResponse{}, s.n.promises.Give(req)
}

func (s leaseServer) DescribeNode(_ context.Context, req *pb.DescribeNodeRequest) (*pb.DescribeNodeResponse, error) {
	d := s.n.consensus.Describe()
	d.PrimaryEpochs = map[string]uint64{}
	for group, h := range s.n.holders {
		if epoch, ok := h.Primary(); ok {
			d.PrimaryEpochs[group] = epoch
		}
	}
	if req.GetWantSightings() {
		d.Sightings = s.n.sightings()
	}
	return d, nil
}
