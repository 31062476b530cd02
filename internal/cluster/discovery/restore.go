// SPDX-License-Identifier: Apache-2.0

package discovery

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/hashicorp/raft"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/hastate/hastate/internal/peerpb"
	"github.com/hastate/hastate/internal/state/feature"
	pb "github.com/hastate/hastate/proto/hastate/v1"
	"github.com/hastate/hastate/transport"
)

// RestoreFunc gives this node a backup as its first Raft state, in one atomic step. It may be slow,
// and reports its progress. An error says why the node must wait. Without one, restored is false
// if the cluster is to start empty.
type RestoreFunc func(
	ctx context.Context,
	first *pb.InitCluster,
	voters raft.Configuration,
	founders map[string]pb.BackupPeerServiceClient,
	progress func(string),
) (restored bool, err error)

// CheckRestored refuses a client's request while this node waits for a state that is being
// restored.
func (d *Discovery) CheckRestored() error {
	restoring := d.cfg.Restore != nil || d.peerRestores.Load()
	if !restoring || d.machine.ClusterID() != "" {
		return nil
	}
	return status.Errorf(codes.Unavailable, "node %s has no state yet: %s",
		d.cfg.NodeID, cmp.Or(d.JoinProblem(), "waiting for the leader to send it"))
}

// mayBootstrapWith reports whether this node may count a peer as a founder, and notes whether the
// peer restores a backup. A node that restores must not count one that does not.
func (d *Discovery) mayBootstrapWith(peer *peerpb.HelloResponse) bool {
	if peer.GetRestores() {
		d.peerRestores.Store(true)
	}
	return d.cfg.Restore == nil || peer.GetRestores()
}

// restoreMismatch says why founders that disagree about restoring must wait, empty if they agree.
func (d *Discovery) restoreMismatch(ids []string, answers map[string]*peerpb.HelloResponse) string {
	// Find the founders that do not restore. They must be none or all.
	without := slices.DeleteFunc(slices.Clone(ids), func(id string) bool {
		return answers[id].GetRestores() || (id == d.cfg.NodeID && d.cfg.Restore != nil)
	})
	if len(without) == 0 || len(without) == len(ids) {
		return ""
	}
	return fmt.Sprintf("not bootstrapping: only some founders have --restore-from or --restore-if-exists: "+
		"set it on %s too, or remove it from all to start with an empty state",
		strings.Join(without, ", "))
}

// waitingFor says that another founder bootstraps, and how far it is with a restore.
func waitingFor(founder *peerpb.HelloResponse) string {
	if problem := founder.GetJoinProblem(); founder.GetRestores() && problem != "" {
		return fmt.Sprintf("waiting for node %s to restore a backup; it reports %.2000q", founder.GetNodeId(), problem)
	}
	return "waiting for node " + founder.GetNodeId() + " to bootstrap the cluster"
}

// bootstrapRestored starts a new cluster from a backup, or returns why it must wait. No other node
// has a Raft configuration until it receives the restored state, so every future leader has it.
func (d *Discovery) bootstrapRestored(
	ctx context.Context,
	ids []string,
	answers map[string]*peerpb.HelloResponse,
) (string, error) {
	// Connect to the other founders.
	first := &pb.InitCluster{ClusterId: cmp.Or(d.identity.ClusterID(), newClusterID()), FeatureLevel: feature.Highest}
	founders := map[string]pb.BackupPeerServiceClient{}
	for _, id := range ids[1:] { // this node is the first
		first.FeatureLevel = feature.Shared(first.GetFeatureLevel(), answers[id].GetFeatureLevel())
		conn, err := d.dialNode(id, answers[id].GetAddress())
		if err != nil {
			return "", err
		}
		defer func() { _ = conn.Close() }()
		founders[id] = pb.NewBackupPeerServiceClient(conn)
	}

	ctx = transport.Outgoing(ctx, "", raft.ServerID(d.cfg.NodeID), "")
	restored, err := d.cfg.Restore(ctx, first, firstConfiguration(ids), founders, d.setJoinProblem)
	if err != nil {
		return err.Error(), nil //nolint:nilerr // the node waits
	}
	if !restored {
		return "", d.bootstrapEmpty(ids)
	}
	d.admission.admit()
	d.log.Info("bootstrapped a new cluster", "cluster", first.GetClusterId(), "voters", ids)
	return "", d.identity.Pin(first.GetClusterId())
}
