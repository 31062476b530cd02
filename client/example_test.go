// SPDX-License-Identifier: Apache-2.0

package client_test

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/health"
	"google.golang.org/grpc/health/grpc_health_v1"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/client"
	"github.com/hastate/hastate/instance"
	"github.com/hastate/hastate/node"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// Connect to a cluster, and write and read a session.
func Example() {
	ctx, endpoints, stop := exampleCluster()
	defer stop()

	c, err := client.Dial(client.Options{Endpoints: endpoints, Name: "example"})
	must(err)
	defer c.Close()

	sessions := c.Sessions("chat")
	_, err = sessions.Put(ctx, &pb.PutRequest{
		Session: &pb.Session{Id: "user-1", Value: []byte("hello"), TtlMs: 3_600_000},
	})
	must(err)

	s, err := sessions.Get(ctx, "user-1", pb.ReadLevel_READ_LEVEL_LINEARIZABLE)
	must(err)
	fmt.Printf("%s: %s\n", s.GetId(), s.GetValue())
	// Output: user-1: hello
}

// Of two writers that read the same revision, only the first succeeds.
func ExampleSessions_Put_compareAndSet() {
	ctx, c, stop := exampleClient()
	defer stop()
	sessions := c.Sessions("chat")

	created, err := sessions.Put(ctx, &pb.PutRequest{Session: &pb.Session{Id: "job"}, IfAbsent: true})
	must(err)
	for _, owner := range []string{"worker-1", "worker-2"} {
		_, err := sessions.Put(ctx, &pb.PutRequest{
			Session:    &pb.Session{Id: "job", Owner: owner},
			IfRevision: created.GetRevision(),
		})
		if errors.Is(err, hastate.ErrConflict) {
			fmt.Println(owner, "lost")
			continue
		}
		must(err)
		fmt.Println(owner, "won")
	}
	// Output:
	// worker-1 won
	// worker-2 lost
}

// A primary records its output under its epoch. A write under an older epoch is rejected.
func ExampleSessions_Append() {
	ctx, c, stop := exampleClient()
	defer stop()
	sessions := c.Sessions("chat")
	primary, err := c.Primary(ctx, "chat")
	must(err)

	var offset uint64
	for _, token := range []string{"Hello", ", world"} {
		result, err := sessions.Append(ctx, &pb.AppendRequest{
			Id:     "reply",
			Offset: offset,
			Data:   []byte(token),
			Epoch:  primary.Epoch,
		})
		must(err)
		offset = result.GetEndOffset()
	}
	fmt.Println("offset:", offset)

	_, err = sessions.Append(ctx, &pb.AppendRequest{
		Id:     "reply",
		Offset: offset,
		Data:   []byte("!"),
		Epoch:  primary.Epoch - 1,
	})
	fmt.Println("fenced:", errors.Is(err, hastate.ErrFenced))
	// Output:
	// offset: 12
	// fenced: true
}

// A watch from revision 0 delivers the current sessions first, then every change.
func ExampleSessions_Watch() {
	ctx, c, stop := exampleClient()
	defer stop()
	sessions := c.Sessions("chat")
	_, err := sessions.Put(ctx, &pb.PutRequest{Session: &pb.Session{Id: "user-1"}})
	must(err)

	done := errors.New("done")
	err = sessions.Watch(ctx, "user-", 0, func(change client.SessionChange) error {
		if change.Event == nil {
			return nil // progress only; on change.Resync, drop anything cached
		}
		fmt.Println(change.Event.GetSession().GetId())
		return done // any error ends the watch
	})
	fmt.Println("stopped:", errors.Is(err, done))
	// Output:
	// user-1
	// stopped: true
}

// Wait until a group has a primary.
func ExampleClient_WatchPrimary() {
	ctx, c, stop := exampleClient()
	defer stop()

	primaries, err := c.WatchPrimary(ctx, "chat")
	must(err)
	for p := range primaries {
		if p.Serving() {
			fmt.Println("primary:", p.NodeID) // send requests to p.Address
			break
		}
	}
	// Output: primary: n1
}

// A gRPC channel follows the primary across failovers.
func ExampleClient_ResolverBuilder() {
	ctx, c, stop := exampleClient()
	defer stop()

	conn, err := grpc.NewClient("hastate:///chat",
		grpc.WithResolvers(c.ResolverBuilder()), grpc.WithTransportCredentials(insecure.NewCredentials()))
	must(err)
	defer conn.Close()

	// WaitForReady makes the call wait while the group has no primary.
	resp, err := grpc_health_v1.NewHealthClient(conn).Check(
		ctx,
		&grpc_health_v1.HealthCheckRequest{},
		grpc.WaitForReady(true),
	)
	must(err)
	fmt.Println(resp.GetStatus())
	// Output: SERVING
}

func must(err error) {
	if err != nil {
		panic(err)
	}
}

// exampleClient returns a client of a new example cluster.
func exampleClient() (context.Context, *client.Client, func()) {
	ctx, endpoints, stop := exampleCluster()
	c, err := client.Dial(client.Options{Endpoints: endpoints})
	must(err)
	return ctx, c, func() {
		must(c.Close())
		stop()
	}
}

// exampleCluster runs one node in this process and waits until its instance, a gRPC health
// server, is the primary of the group "chat".
func exampleCluster() (ctx context.Context, endpoints []string, stop func()) {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	dir, err := os.MkdirTemp("", "hastate-example-")
	must(err)
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	must(err)
	server, address := grpc.NewServer(), listener.Addr().String()
	grpc_health_v1.RegisterHealthServer(server, health.NewServer())
	go func() { _ = server.Serve(listener) }()

	n, err := node.Open(node.Config{
		NodeID: "n1", DataDir: dir, Listen: "127.0.0.1:0", BootstrapExpect: 1,
		Instances: []node.InstanceConfig{{
			Group:   "chat",
			Address: address,
			Attach: instance.Config{
				Kind:   instance.KindTCP,
				Target: address,
				Hooks:  instance.Hooks{Demote: []string{"true"}},
			},
		}},
	})
	must(err)
	exited := make(chan error, 1)
	go func() { exited <- n.Run(ctx) }()

	endpoints = []string{n.Address()}
	c, err := client.Dial(client.Options{Endpoints: endpoints})
	must(err)
	defer c.Close()
	primaries, err := c.WatchPrimary(ctx, "chat")
	must(err)
	for p := range primaries {
		if p.Serving() {
			break
		}
	}
	return ctx, endpoints, func() {
		cancel()
		must(errors.Join(<-exited, n.Close(), os.RemoveAll(dir)))
		server.Stop()
	}
}
