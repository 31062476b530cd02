// SPDX-License-Identifier: Apache-2.0

package node_test

import (
	"context"
	"errors"
	"fmt"
	"os"

	"github.com/hastate/hastate/instance"
	"github.com/hastate/hastate/node"
	pb "github.com/hastate/hastate/proto/hastate/v1"
	"github.com/hastate/hastate/server"
)

// A program embeds a node and is its own instance, so that one replica of it is active at a time.
func Example() {
	dir, err := os.MkdirTemp("", "hastate-example-")
	if err != nil {
		panic(err)
	}
	defer func() { _ = os.RemoveAll(dir) }()

	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	scheduler := server.New(server.Config{
		WhilePrimary: func(ctx context.Context, lease *server.Lease) error {
			_, err := lease.Sessions().Put(ctx, &pb.PutRequest{Session: &pb.Session{Id: "last-run"}})
			fmt.Println("promoted, and wrote with the error", err)
			stop() // a real program schedules here, and stops on SIGTERM
			<-ctx.Done()
			fmt.Println("demoted")
			return nil
		},
	})

	n, err := node.Open(node.Config{
		NodeID: "n1", DataDir: dir, Listen: "127.0.0.1:0",
		BootstrapExpect: 1, // in production 3, with Join
		Instances: []node.InstanceConfig{{
			Group:  "scheduler",
			Attach: instance.Config{Kind: instance.KindGRPC, Service: scheduler.Service()},
		}},
	})
	if err != nil {
		panic(err)
	}

	err = n.Run(ctx) // demotes the instance before it returns
	if errors.As(err, new(*node.StalledError)) {
		panic(err) // the disk hangs, and so would Close
	}
	fmt.Println("stopped:", errors.Join(err, n.Close(), scheduler.Close()))
	// Output:
	// promoted, and wrote with the error <nil>
	// demoted
	// stopped: <nil>
}
