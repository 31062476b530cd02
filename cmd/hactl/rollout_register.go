// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/client"
	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/engine/weights"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// registerByName prepares the rollout of a group whose version is known by its name alone. It
// registers that version and the target likewise, unless they are registered.
func registerByName(ctx context.Context, c *client.Client, group, target string) error {
	wanted, err := parseModel(target)
	if err != nil {
		return err
	}
	served, err := servedModel(ctx, c, group)
	if errors.Is(err, hastate.ErrNotFound) {
		return nil // the rollout reports it
	}
	if err != nil {
		return err
	}
	byName := served.GetDigest() == "" ||
		served.GetDigest() == weights.NameDigest(served.GetName(), served.GetVersion())
	// Another name is more likely a typing error than a new model.
	if served.GetVersion() == "" || !byName || wanted.GetName() != served.GetName() {
		return nil
	}

	for _, version := range []string{served.GetVersion(), wanted.GetVersion()} {
		if version == "" { // the target is an alias
			continue
		}
		ref := &pb.ModelRef{
			Name:    served.GetName(),
			Version: version,
			Digest:  weights.NameDigest(served.GetName(), version),
		}
		_, _, err := getModel(ctx, c, ref.GetName()+":"+version)
		if errors.Is(err, hastate.ErrNotFound) {
			request := &pb.RegisterRequest{Model: &pb.ModelVersion{Ref: ref}}
			_, err = callOn(
				ctx,
				c,
				client.Repeatable,
				unary(pb.NewModelServiceClient, pb.ModelServiceClient.Register, request),
			)
		}
		if err != nil {
			return err
		}
	}

	// The rollout takes its way back from the primary's record.
	err = retry.Poll(ctx, 100*time.Millisecond, func() bool {
		served, err := servedModel(ctx, c, group)
		return err == nil && served.GetDigest() != ""
	})
	if err != nil {
		return fmt.Errorf("wait for the primary's node to see that its version is registered: %w", err)
	}
	return nil
}

// servedModel returns the model of a group's primary, or nil.
func servedModel(ctx context.Context, c *client.Client, group string) (*pb.ModelRef, error) {
	request := &pb.GetPrimaryRequest{Group: group}
	resp, err := callOn(
		ctx,
		c,
		client.Repeatable,
		unary(pb.NewGroupServiceClient, pb.GroupServiceClient.GetPrimary, request),
	)
	return resp.GetPrimary().GetModel(), err
}
