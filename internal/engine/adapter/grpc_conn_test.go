// SPDX-License-Identifier: Apache-2.0

package adapter_test

import (
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/keepalive"

	"github.com/hastate/hastate/internal/base/sockets"
	"github.com/hastate/hastate/internal/engine/adapter"
	"github.com/hastate/hastate/internal/testutil/wait"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

func TestGRPC_ReportsADisconnectBehindAnOpenPort(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		listener, err := sockets.Listen("127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		server := grpc.NewServer(grpc.KeepaliveParams(keepalive.ServerParameters{MaxConnectionAge: 10 * time.Second}))
		pb.RegisterInstanceServiceServer(server, pb.UnimplementedInstanceServiceServer{})
		go func() { _ = server.Serve(listener) }()
		defer server.Stop()

		watch := startWatch(t, open(t, adapter.Config{Kind: adapter.KindGRPC, Target: listener.Addr().String()}))
		for want := range uint64(2) {
			wait.Elapse(7 * time.Second)
			if status, _ := watch.last(); status.Disconnects != want || status.Gone {
				t.Errorf("got %+v, want %d disconnects", status, want)
			}
		}
	})
}
