// SPDX-License-Identifier: Apache-2.0

package client_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/client"
	"github.com/hastate/hastate/internal/testutil/wait"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// TestSessions_WritesStayInTheirCluster: an endpoint belongs to another cluster by now, where an
// application has a writer of the same number. What is written must not be taken for its.
func TestSessions_WritesStayInTheirCluster(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ours, other := newFakeCluster("c1"), newFakeCluster("c2")
		n1, n2 := startNode(t, "n1", ours), startNode(t, "x1", other)
		if _, err := dial(t, client.Options{}, n2).Sessions("g").Put(t.Context(), put("theirs")); err != nil {
			t.Fatal(err)
		}
		s := dial(t, client.Options{}, n1, n2).Sessions("g")
		if _, err := s.Put(t.Context(), put("a")); err != nil {
			t.Fatal(err)
		}
		n1.server.Stop()
		ctx, cancel := context.WithTimeout(t.Context(), 500*time.Millisecond)
		defer cancel()
		if _, err := s.Put(ctx, put("b")); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("got %v", err)
		}
		if got := other.appliedOps(); !slices.Equal(got, []string{"theirs"}) {
			t.Errorf("the other cluster has applied %v", got)
		}
	})
}

// TestSessions_FirstWriteNamesItsCluster: the stream may be older than the answer that says which
// cluster it is.
func TestSessions_FirstWriteNamesItsCluster(t *testing.T) {
	n := startNode(t, "n1", newFakeCluster("c1"))
	for range 20 {
		if _, err := dial(t, client.Options{}, n).Sessions("g").Put(t.Context(), put("a")); err != nil {
			t.Fatal(err)
		}
	}
	if writes := n.called("NamelessWrite"); writes > 0 {
		t.Errorf("%d of 20 first writes went to whoever has the address", writes)
	}
}

// TestCall_ClusterBuiltAnew: a cluster has lost its majority, and its backup was restored in a new
// one at the same addresses. The clients of the old one have to say so, and not that no leader is
// known, or that a write may have been done.
func TestCall_ClusterBuiltAnew(t *testing.T) {
	for name, do := range map[string]func(context.Context, *client.Client) error{
		"read": readPrimary,
		"once": func(ctx context.Context, c *client.Client) error {
			return c.Call(ctx, client.Once, func(context.Context, grpc.ClientConnInterface) error { return nil })
		},
		"put": func(ctx context.Context, c *client.Client) error {
			_, err := c.Sessions("g").Put(ctx, put("b"))
			return err
		},
		"get": func(ctx context.Context, c *client.Client) error {
			_, err := c.Sessions("g").Get(ctx, "a", 0)
			return err
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				n := startNode(t, "n1", newFakeCluster("old"))
				c := dial(t, client.Options{}, n)
				if _, err := c.Sessions("g").Put(t.Context(), put("a")); err != nil {
					t.Fatal(err)
				}
				fails := func(do func(context.Context, *client.Client) error, patience time.Duration, want error) {
					t.Helper()
					wait.Until(t, 10*time.Second, func() error {
						ctx, cancel := context.WithTimeout(t.Context(), patience)
						defer cancel()
						if err := do(ctx, c); !errors.Is(err, want) || errors.Is(err, hastate.ErrOutcomeUnknown) {
							return fmt.Errorf("got %q, want %w", fmt.Sprint(err), want)
						}
						return nil
					})
				}
				n.refuse(hastate.ToStatus(&hastate.NotLeaderError{}))
				fails(readPrimary, 200*time.Millisecond, hastate.ErrNoLeader)
				n.server.Stop()
				startNodeAt(t, n.addr, "n1", newFakeCluster("new"))
				patience := 200 * time.Millisecond
				if name == "put" {
					// Longer than any back-off, so that it is sent: it must not pass for one that
					// may be done.
					patience = 1500 * time.Millisecond
				}
				fails(do, patience, hastate.ErrOtherCluster)
			})
		})
	}
}

// TestCall_PassesOverOtherCluster: one endpoint of several belongs to another cluster by now. It
// refuses the call, or it is older and does not look at which cluster is meant.
func TestCall_PassesOverOtherCluster(t *testing.T) {
	nameless := grpc.WithChainUnaryInterceptor(
		func(
			ctx context.Context,
			method string,
			req, reply any,
			cc *grpc.ClientConn,
			invoke grpc.UnaryInvoker,
			opts ...grpc.CallOption,
		) error {
			return invoke(metadata.NewOutgoingContext(ctx, nil), method, req, reply, cc, opts...)
		})
	for name, options := range map[string]client.Options{
		"newer": {},
		"older": {DialOptions: []grpc.DialOption{nameless}},
	} {
		ours := newFakeCluster("c1")
		n1, n2, other := startNode(t, "n1", ours), startNode(t, "n2", ours), startNode(t, "x1", newFakeCluster("c2"))
		c := dial(t, options, n1, other, n2)
		for range 2 {
			if err := readPrimary(t.Context(), c); err != nil {
				t.Fatalf("%s: %v", name, err)
			}
			n1.server.Stop()
		}
		if n2.called("GetPrimary") != 1 {
			t.Errorf("%s: it was content with the answer of another cluster", name)
		}
	}
}

func readPrimary(ctx context.Context, c *client.Client) error {
	return c.Call(ctx, client.Repeatable, func(ctx context.Context, cc grpc.ClientConnInterface) error {
		_, err := pb.NewGroupServiceClient(cc).GetPrimary(ctx, &pb.GetPrimaryRequest{Group: "g"})
		return err
	})
}
