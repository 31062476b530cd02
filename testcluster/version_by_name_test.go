// SPDX-License-Identifier: Apache-2.0

package testcluster

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"testing/synctest"

	"google.golang.org/grpc"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/client"
	"github.com/hastate/hastate/internal/testutil/wait"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

func requireModel(t *testing.T, cl *client.Client, model *pb.ModelRef, force bool) error {
	t.Helper()
	return cl.Call(t.Context(), client.Repeatable, func(ctx context.Context, cc grpc.ClientConnInterface) error {
		_, err := pb.NewGroupServiceClient(cc).Configure(ctx, &pb.ConfigureRequest{DesiredModel: model, Force: force})
		return err
	})
}

func TestVersionWithoutDigest_IsTheRegisteredOne(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := New(t, Options{Model: &pb.ModelRef{Name: "llama", Version: "1"}})
		if err := requireModel(t, registerVersions(t, c), version(1), false); err != nil {
			t.Fatal(err)
		}
		primary, epoch := c.WaitPrimary(0)
		primary.Instance.Kill()
		next, _ := c.WaitPrimary(epoch)
		if model := next.Instance.Model(); model.GetDigest() != "" {
			t.Errorf("the version was loaded again: %v", model)
		}
	})
}

func TestDesiredModel_ThatNoServerHasNeedsForce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := New(t, Options{Model: &pb.ModelRef{Name: "llama", Version: "not registered"}})
		cl := registerVersions(t, c)
		if err := requireModel(t, cl, version(2), true); err != nil {
			t.Fatal(err)
		}
		primary, _ := c.WaitPrimary(0)
		for _, standby := range c.Others(primary) {
			wait.Until(t, Patience, func() error {
				if model := standby.Instance.Model(); model.GetVersion() != "2" {
					return fmt.Errorf("%s has %v", standby.ID, model)
				}
				return nil
			})
		}
	})
	synctest.Test(t, func(t *testing.T) {
		c := New(t, Options{Nodes: 1, Model: version(1)})
		if err := requireModel(t, registerVersions(t, c), version(2), false); !errors.Is(err, hastate.ErrPrecondition) {
			t.Errorf("without force: %v", err)
		}
	})
}
