// SPDX-License-Identifier: Apache-2.0

package testcluster

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"

	"github.com/hastate/hastate/election"
	"github.com/hastate/hastate/internal/testutil/wait"
	"github.com/hastate/hastate/node"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

func TestSite(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, Options{Nodes: 1, Configure: func(cfg *node.Config) {
			if cfg.NodeID == "r1" {
				cfg.Instances[0].Tags = &pb.InstanceTags{Zone: "west", Priority: 10}
			}
		}})
		n1, epoch := c.WaitPrimary(0)
		r1 := c.Join("r1", true)
		c.WaitReady()
		ctx, cancel := context.WithTimeout(t.Context(), Patience)
		defer cancel()
		main, remote := dial(t, n1), dial(t, r1)
		groups := pb.NewGroupServiceClient(main)
		awaitStatus := func(conn *grpc.ClientConn, ok func(*pb.StatusResponse, *pb.ReplicaLag) bool) {
			t.Helper()
			wait.Until(t, Patience, func() error {
				st, err := pb.NewClusterServiceClient(conn).Status(ctx, &pb.StatusRequest{AskOthers: true})
				if err != nil ||
					len(st.GetReplicas()) != 1 ||
					!st.GetReplicas()[0].GetKnown() ||
					!ok(st, st.GetReplicas()[0]) {
					return fmt.Errorf("status %v, error %w", st, err)
				}
				return nil
			})
		}
		for _, conn := range []*grpc.ClientConn{main, remote} {
			awaitStatus(conn, func(st *pb.StatusResponse, lag *pb.ReplicaLag) bool {
				no := st.GetStandbys()[0].GetIneligible()
				return lag.GetOffSiteZone() == "west" &&
					len(no) == 1 &&
					no[0].GetReason() == election.OffSiteReason &&
					!slices.ContainsFunc(st.GetProblems(), func(p string) bool {
						return strings.Contains(p, "off-site")
					})
			})
		}
		if err := switchoverError(t, groups, ""); err == nil || !strings.Contains(err.Error(), "--off-site-failover") {
			t.Fatalf("a switchover without a target: %v", err)
		}
		for _, to := range []string{"r1", "n1"} {
			if _, err := groups.Switchover(ctx, &pb.SwitchoverRequest{To: to}); err != nil {
				t.Fatal(err)
			}
			_, epoch = c.WaitPrimary(epoch)
		}

		n1.Instance.Kill()
		wait.Holds(t, time.Second, func() error {
			if promoted := r1.Instance.Promoted(); slices.Max(promoted) > epoch {
				return fmt.Errorf("r1 was promoted: %v", promoted)
			}
			return nil
		})
		_, err := groups.Configure(ctx, &pb.ConfigureRequest{Policy: &pb.GroupPolicy{OffSiteFailover: true}})
		if err != nil {
			t.Fatal(err)
		}
		if primary, _ := c.WaitPrimary(epoch); primary != r1 {
			t.Fatalf("the primary is %s", primary.ID)
		}

		c.expectLeaseLoss()
		n1.Crash()
		awaitStatus(remote, func(st *pb.StatusResponse, lag *pb.ReplicaLag) bool {
			return st.GetLeaderId() == "" && lag.GetMs() > 2000
		})
	})
}
