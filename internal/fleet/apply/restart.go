// SPDX-License-Identifier: Apache-2.0

package apply

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/hastate/hastate/internal/fleet/provision"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// Restart restarts a model's servers one at a time, as they are installed. It stops at the first
// that fails, so the others keep the weights that they have loaded.
func Restart(ctx context.Context, options Options, group string, confirm func(question string) error) error {
	r, err := inspectAllHosts(ctx, options)
	if err != nil {
		return err
	}
	if err := r.refuseOlderRelease(); err != nil {
		return err
	}
	servers := slices.DeleteFunc(r.installedServers(group), func(s server) bool { return len(s.Command) == 0 })
	if len(servers) == 0 && r.Unreachable() != nil {
		return r.Unreachable()
	}
	if len(servers) == 0 {
		return Error{
			Cause: fmt.Errorf("no node starts a server of the model %q", group),
			Advice: "name a model that has a command in " + provision.FleetFile +
				", has been applied, and is not only on drained hosts",
		}
	}
	if len(servers) == 1 {
		if err := confirm("interrupt " + group + ", which has only one server?"); err != nil {
			return err
		}
	}

	if err := r.connect(ctx, 0); err != nil {
		return err
	}
	defer r.Close(ctx)
	// A host that is off starts its servers again anyway.
	if err := unreachableError(slices.DeleteFunc(slices.Clone(r.hosts), r.isOff)); err != nil && !r.Force {
		return err
	}
	ctx, r.cancel = context.WithCancelCause(ctx)
	defer r.cancel(nil)
	if err := r.takeLock(ctx, "restart "+group); err != nil {
		return err
	}
	if err := r.checkVersionsStay(servers); err != nil {
		return err
	}
	r.auditAs(ctx, "restart-"+group)

	slices.SortStableFunc(servers, func(a, b server) int { return r.stopRank(a) - r.stopRank(b) })
	for _, s := range servers {
		if err := r.restart(ctx, s); err != nil {
			return Error{
				Cause:  fmt.Errorf("restart %s: %w", s.NodeID, err),
				Advice: "the servers after it were not restarted: fix that, and run restart again",
			}
		}
	}
	return r.awaitStatus(
		ctx,
		settleTimeout,
		func(status *pb.StatusResponse) error { return checkServing(status, group, "") },
	)
}

// checkVersionsStay refuses if a server would come back with another version than it runs.
func (r *Run) checkVersionsStay(servers []server) error {
	for _, s := range servers {
		next := cmp.Or(versionOf(findGroup(r.status, s.Group).GetDesiredModel()), s.Version)
		if has := r.currentVersion(s, next); s.FollowsGroup() && has != next {
			return Error{
				Cause:  fmt.Errorf("%s runs %s, and would start with %s", s.NodeID, has, next),
				Advice: "nothing was done: run 'hactl apply', which rolls out the file's version",
			}
		}
	}
	return nil
}

func (r *Run) restart(ctx context.Context, s server) error {
	if err := r.awaitSafeToInstall(ctx, s.host, []string{s.NodeID}); err != nil {
		return err
	}
	release := r.startSpares(ctx, []string{s.NodeID})
	defer release()
	return s.host.change(ctx, r.report, restartScript, nil, append([]string{s.Unit()}, r.forceRestart()...)...)
}
