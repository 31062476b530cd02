// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"

	"github.com/hastate/hastate/internal/testutil/wait"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

func TestEndpoints_OfDifferentClusters(t *testing.T) {
	t.Setenv("HOME", t.TempDir())
	ours, second := newFakeNode().serve(t), newFakeNode().serve(t)
	other := newFakeNode().serve(
		t,
		grpc.UnaryInterceptor(
			func(ctx context.Context, req any, _ *grpc.UnaryServerInfo, handle grpc.UnaryHandler) (any, error) {
				reply, err := handle(ctx, req)
				if st, ok := reply.(*pb.StatusResponse); ok {
					st.Header.ClusterId = "c-2"
				}
				return reply, err
			},
		),
	)
	want := fmt.Sprintf(`the endpoints belong to different clusters (%s in cluster "c-1"; %s in cluster "c-2")`,
		ours, other)
	for command, prefix := range map[string]string{"status": "problem: ", "member list": "warning: "} {
		output := func(endpoints string) string {
			_, out, errs := runHere(t, nil, append(strings.Fields(command), "--endpoints", endpoints)...)
			return out + errs
		}
		wait.Until(t, time.Minute, func() error { // an endpoint that responds late is not compared
			if got := output(ours + "," + other); !strings.Contains(got, prefix+want) || strings.Count(got, want) != 1 {
				return fmt.Errorf("%s prints %s", command, got)
			}
			return nil
		})
		if got := output(ours + "," + second); strings.Contains(got, "different clusters") {
			t.Errorf("%s prints %s", command, got)
		}
	}
}
