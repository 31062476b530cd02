// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/hastate/hastate/internal/testutil/chaos/rig"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// awaitStatus polls one node until its status is as wanted.
func awaitStatus(
	ctx context.Context,
	h *rig.Host,
	askOthers bool,
	wanted func(*pb.StatusResponse) bool,
) (st *pb.StatusResponse, err error) {
	conn, err := grpc.NewClient(h.GRPC(), grpc.WithTransportCredentials(insecure.NewCredentials()), grpc.WithNoProxy())
	if err != nil {
		return nil, err
	}
	defer func() { _ = conn.Close() }()
	err = until(ctx, func() error {
		ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
		defer cancel()
		st, err = pb.NewClusterServiceClient(conn).Status(ctx, &pb.StatusRequest{AskOthers: askOthers})
		if err == nil && !wanted(st) {
			return fmt.Errorf("timeout waiting for %s: problems %q, replicas %v",
				h.NodeID(), st.GetProblems(), st.GetReplicas())
		}
		return err
	})
	return st, err
}

func anyStatus(*pb.StatusResponse) bool { return true }

// servesAfter is true of a status in which a primary serves under a later epoch.
func servesAfter(epoch uint64) func(*pb.StatusResponse) bool {
	return func(st *pb.StatusResponse) bool {
		return slices.ContainsFunc(st.GetGroups(), func(g *pb.Group) bool {
			return g.GetPhase() == pb.GroupPhase_GROUP_PHASE_SERVING && g.GetEpoch() > epoch
		})
	}
}

// worstLag is the largest lag of a replica.
func worstLag(st *pb.StatusResponse) (lag time.Duration) {
	for _, r := range st.GetReplicas() {
		lag = max(lag, time.Duration(r.GetMs())*time.Millisecond) //nolint:gosec // a duration
	}
	return lag
}

// awaitHealthy waits until all hosts are members with ready instances, and so many of them are
// replicas that have caught up.
func (d *drill) awaitHealthy(ctx context.Context, h *rig.Host, wantReplicas int) error {
	_, err := awaitStatus(ctx, h, false, func(st *pb.StatusResponse) bool {
		// Two recovered replicas are too few voters, which is a problem in status until the others
		// are back.
		broken := slices.ContainsFunc(st.GetProblems(), func(p string) bool {
			return !strings.Contains(p, "at least 3 voters")
		})
		return servesAfter(0)(st) && !broken && len(st.GetInstances()) == voters+replicas &&
			len(st.GetReplicas()) == wantReplicas && worstLag(st) < time.Second
	})
	return err
}
