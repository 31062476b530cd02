// SPDX-License-Identifier: Apache-2.0

package discovery

import (
	"context"
	"fmt"
	"slices"

	"golang.org/x/sync/errgroup"

	"github.com/hastate/hastate/internal/peerpb"
	"github.com/hastate/hastate/internal/state/feature"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// RefuseOlderMembers returns feature.ErrOlderPeer if this node is being upgraded while a running
// member is too old for it. Call it before Raft starts.
//
// A node that has already run in its cluster with this version always starts, so that an old member
// which comes back cannot keep the others down. Hello suspends that member instead.
func RefuseOlderMembers(ctx context.Context, cfg Config) error {
	hasRun := slices.ContainsFunc(cfg.Dir.State.Members(), func(record *pb.Member) bool {
		return record.GetNodeId() == cfg.NodeID && record.GetVersion() == cfg.Version
	})
	if hasRun || !cfg.Dir.HadState || cfg.Dir.State.FeatureLevel() >= feature.Baseline {
		return nil
	}

	d := &Discovery{cfg: cfg, identity: cfg.Dir.Identity}
	var asking errgroup.Group
	for id, address := range d.identity.Addresses() {
		if id != cfg.NodeID {
			asking.Go(func() error { return d.refuseIfOlder(ctx, id, address) })
		}
	}
	if err := asking.Wait(); err != nil {
		return fmt.Errorf("%w; this node has not started, and its previous release can still run on its data", err)
	}
	return nil
}

// refuseIfOlder asks one member for its level. A member that does not respond passes.
func (d *Discovery) refuseIfOlder(ctx context.Context, id, address string) error {
	ctx, cancel := context.WithTimeout(ctx, helloTimeout)
	defer cancel()
	conn, err := d.dialNode(id, address)
	if err != nil {
		return nil //nolint:nilerr // surveys report a bad address
	}
	defer func() { _ = conn.Close() }()

	// The greeting names no cluster, so that the member responds without storing it.
	reply, err := peerpb.NewPeerServiceClient(conn).Hello(ctx, &peerpb.HelloRequest{
		NodeId:       d.cfg.NodeID,
		Address:      d.cfg.Advertise,
		FeatureLevel: feature.Highest,
		Generation:   d.cfg.Generation.Current(),
		Recovered:    d.cfg.Generation.Recovered(),
	})
	isMember := err == nil && reply.GetNodeId() == id && reply.GetClusterId() == d.identity.ClusterID()
	if !isMember {
		return nil
	}
	return feature.CheckNode(id, reply.GetFeatureLevel())
}
