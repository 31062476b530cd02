// SPDX-License-Identifier: Apache-2.0

package client_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"

	"github.com/hastate/hastate/client"
	"github.com/hastate/hastate/internal/testutil/wait"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// doings are the ways to ask a cluster for something that ends.
func doings(c *client.Client) map[string]func(context.Context) error {
	status := func(ctx context.Context, cc grpc.ClientConnInterface) error {
		_, err := pb.NewClusterServiceClient(cc).Status(ctx, &pb.StatusRequest{OnlyLeader: true})
		return err
	}
	return map[string]func(context.Context) error{
		"repeatable": func(ctx context.Context) error { return c.Call(ctx, client.Repeatable, status) },
		"once":       func(ctx context.Context) error { return c.Call(ctx, client.Once, status) },
		"write": func(ctx context.Context) error {
			_, err := c.Sessions("g").Put(ctx, put("a"))
			return err
		},
		"primary watch": func(ctx context.Context) error {
			ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
			defer cancel()
			ch, err := c.WatchPrimary(ctx, "g")
			if err != nil {
				return err
			}
			if _, ok := <-ch; !ok {
				return errors.New("the watch has ended")
			}
			return nil
		},
		"session watch": func(ctx context.Context) error {
			ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
			defer cancel()
			err := c.Sessions("g").Watch(ctx, "", 0, func(client.SessionChange) error { return errEnough })
			if errors.Is(err, errEnough) {
				return nil
			}
			return err
		},
	}
}

// TestRefusal_OfOneEndpoint: another program has the address of a node by now, or the proxy
// before it has no route. The others do what is asked.
func TestRefusal_OfOneEndpoint(t *testing.T) {
	for _, code := range []codes.Code{codes.Unimplemented, codes.PermissionDenied, codes.Unauthenticated} {
		cluster := newFakeCluster("c")
		wrong, healthy := startNode(t, "n1", cluster), startNode(t, "n2", cluster)
		wrong.refuse(status.Error(code, "who is that?"))
		for name := range doings(nil) {
			t.Run(code.String()+" "+name, func(t *testing.T) {
				if err := doings(dial(t, client.Options{}, wrong, healthy))[name](t.Context()); err != nil {
					t.Error(err)
				}
			})
		}
	}
}

// TestRefusal_OfAll: what every endpoint refuses ends at once, with their error.
func TestRefusal_OfAll(t *testing.T) {
	cluster := newFakeCluster("c")
	n1, n2 := startNode(t, "n1", cluster), startNode(t, "n2", cluster)
	n1.refuse(status.Error(codes.PermissionDenied, "no"))
	n2.refuse(status.Error(codes.PermissionDenied, "no"))
	c := dial(t, client.Options{}, n1, n2)
	for name, do := range doings(c) {
		t.Run(name, func(t *testing.T) {
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			err := do(ctx)
			if err == nil || ctx.Err() != nil {
				t.Fatalf("got %v", err)
			}
			if name != "primary watch" && status.Code(err) != codes.PermissionDenied {
				t.Errorf("got %v", err)
			}
		})
	}
}

// TestRefusal_WatchesGoOn: all endpoints refuse for a while, as when the one proxy in front
// of them is restarted. A watch that has begun outlasts that, a channel's in any case.
func TestRefusal_WatchesGoOn(t *testing.T) {
	cluster := newFakeCluster("c")
	cluster.setPrimary("n1", "a:1", 5, serving)
	n := startNode(t, "n1", cluster)
	first := true
	n.set(bend{watch: func(_ *pb.WatchRequest, s grpc.ServerStreamingServer[pb.WatchResponse]) error {
		p, revision, _ := cluster.snapshot()
		err := s.Send(&pb.WatchResponse{Revision: revision, Primary: p})
		if first {
			first = false
			n.refuse(status.Error(codes.Unimplemented, "unexpected HTTP status code received from server: 404"))
			return err
		}
		<-s.Context().Done()
		return nil
	}})
	c := dial(t, client.Options{AttemptTimeout: 10 * time.Second}, n)
	ch, err := c.WatchPrimary(t.Context(), "g")
	if err != nil {
		t.Fatal(err)
	}
	next(t, ch, func(p client.Primary) bool { return p.Epoch == 5 })
	conn, err := grpc.NewClient("hastate:///g", grpc.WithResolvers(c.ResolverBuilder()),
		grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	conn.Connect()
	wait.Until(t, 10*time.Second, func() error {
		if n.called("refused") < 6 {
			return errors.New("nobody asks again")
		}
		return nil
	})
	cluster.setPrimary("n1", n.addr, 8, serving)
	n.refuse(nil)
	next(t, ch, func(p client.Primary) bool { return p.Epoch == 8 })
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
	defer cancel()
	_, err = pb.NewClusterServiceClient(conn).Status(ctx, &pb.StatusRequest{OnlyLeader: true}, grpc.WaitForReady(true))
	if err != nil {
		t.Errorf("the channel does not find the primary: %v", err)
	}
}
