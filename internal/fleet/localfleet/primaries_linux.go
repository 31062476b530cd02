// SPDX-License-Identifier: Apache-2.0

package localfleet

import (
	"context"
	"log/slog"
	"maps"
	"slices"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"

	"github.com/hastate/hastate/client"
	"github.com/hastate/hastate/internal/base/retry"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// vacancyPatience is how long a model may lack its first primary before the user is told why.
const vacancyPatience = 10 * time.Second

func (f *fleet) dial(nodes []node) (*client.Client, error) {
	return client.Dial(client.Options{
		Name:        "hactl up",
		DialOptions: []grpc.DialOption{grpc.WithTransportCredentials(credentials.NewTLS(f.AdminTLS))},
		Endpoints:   voters(nodes),
		Logger:      slog.New(slog.DiscardHandler),
	})
}

// awaitPrimaries returns when every model has a primary. If that takes long, it prints the
// cluster's problems.
func (f *fleet) awaitPrimaries(ctx context.Context, c *client.Client) error {
	began := time.Now()
	told := map[string]bool{}
	return retry.Poll(ctx, 100*time.Millisecond, func() bool {
		var status *pb.StatusResponse
		err := c.Call(ctx, client.Repeatable, func(ctx context.Context, cc grpc.ClientConnInterface) (err error) {
			status, err = pb.NewClusterServiceClient(cc).Status(ctx, &pb.StatusRequest{AskOthers: true})
			return err
		})
		vacant := withoutPrimary(status, slices.Sorted(maps.Keys(f.plan.Models)))
		if err != nil || len(vacant) == 0 || time.Since(began) < vacancyPatience {
			return len(vacant) == 0
		}
		for _, group := range vacant {
			if told[group] {
				continue
			}
			told[group] = true
			f.printf("The model %s has no primary yet.", group)
			for _, problem := range status.GetProblems() {
				f.printf("  %s", problem)
			}
		}
		return false
	})
}

// withoutPrimary returns those of some groups that no primary serves.
func withoutPrimary(status *pb.StatusResponse, groups []string) []string {
	return slices.DeleteFunc(groups, func(group string) bool {
		return slices.ContainsFunc(status.GetPrimaries(), func(p *pb.Primary) bool {
			return p.GetGroup() == group && p.GetNodeId() != "" && p.GetPhase() == pb.GroupPhase_GROUP_PHASE_SERVING
		})
	})
}
