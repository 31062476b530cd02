// SPDX-License-Identifier: Apache-2.0

package localfleet

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"slices"
	"time"

	"go.yaml.in/yaml/v3"
	"google.golang.org/grpc"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/client"
	"github.com/hastate/hastate/internal/base/fsutil"
	"github.com/hastate/hastate/internal/base/retry"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

const (
	// modelsFile in the store has the models of the last run.
	modelsFile = "models.yaml"
	// leaseWait is how long the deletion of a group waits for its last lease to expire.
	leaseWait = 90 * time.Second
)

// model is what decides which versions a model's servers can have.
type model struct{ Preset, Model, Version string }

// followModels makes the cluster forget what it knows of the models that the file has changed or
// removed since the last run.
func (f *fleet) followModels(ctx context.Context, c *client.Client) error {
	var before map[string]model
	if err := readYAML(f.store.path(modelsFile), &before); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	now := map[string]model{}
	for group, m := range f.plan.Models {
		now[group] = model{Preset: m.Preset, Model: m.Model, Version: m.Version}
	}

	var failed error
	for _, group := range slices.Sorted(maps.Keys(before)) {
		var err error
		switch m, stays := now[group]; {
		case !stays:
			err = f.deleteGroup(ctx, c, group)
		case m != before[group]:
			err = dropVersion(ctx, c, group)
		}
		if err != nil && !errors.Is(err, hastate.ErrNotFound) {
			failed = errors.Join(failed, fmt.Errorf("update the group of model %s: %w", group, err))
			now[group] = before[group] // for the next run
		}
	}
	data, err := yaml.Marshal(now)
	if err != nil {
		return err
	}
	return errors.Join(failed, fsutil.WriteFile(f.store.path(modelsFile), data))
}

// dropVersion ends a group's need for the version of an earlier rollout, which its servers may no
// longer have.
func dropVersion(ctx context.Context, c *client.Client, group string) error {
	return c.Call(ctx, client.Repeatable, func(ctx context.Context, cc grpc.ClientConnInterface) error {
		_, err := pb.NewGroupServiceClient(cc).
			Configure(ctx, &pb.ConfigureRequest{Group: group, ClearDesiredModel: true})
		return err
	})
}

// deleteGroup deletes a group, unless it has sessions.
func (f *fleet) deleteGroup(ctx context.Context, c *client.Client, group string) error {
	usage, err := c.Sessions(group).Count(ctx, client.CountOptions{})
	if err != nil {
		return err
	}
	if usage.GetSessions() > 0 {
		f.printf(
			"The removed model %s has sessions, so its group stays: 'hactl group delete %[1]s --sessions' deletes both.",
			group,
		)
		return nil
	}

	waiting, cancel := context.WithTimeout(ctx, leaseWait)
	defer cancel()
	_ = retry.Poll(waiting, time.Second, func() bool { // err says why it has ended
		err = c.Call(ctx, client.Repeatable, func(ctx context.Context, cc grpc.ClientConnInterface) error {
			_, err := pb.NewGroupServiceClient(cc).DeleteGroup(ctx, &pb.DeleteGroupRequest{Group: group})
			return err
		})
		return !errors.Is(err, hastate.ErrPrecondition)
	})
	return err
}
