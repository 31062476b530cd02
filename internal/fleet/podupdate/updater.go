// SPDX-License-Identifier: Apache-2.0

// Package podupdate applies a change of a Helm release to its pods without losing the quorum or the
// last working model server. The StatefulSet controller cannot: with parallel pod management, it
// replaces a pod while another is down, and it knows nothing of the witness's StatefulSet.
package podupdate

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"slices"
	"sync/atomic"
	"time"

	"github.com/hastate/hastate/internal/base/retry"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

const (
	// checksumKey is the StatefulSets' annotation that identifies the release's values.
	checksumKey  = "checksum/release"
	pollInterval = 2 * time.Second
)

// Cluster is the hastate cluster that the pods form. Its methods set their own deadlines.
type Cluster interface {
	Status(ctx context.Context) (*pb.StatusResponse, error)
	Switchover(ctx context.Context, group string) error
	Demote(ctx context.Context, nodes []string) error
}

// Updater replaces the outdated pods of StatefulSets whose update strategy is OnDelete.
type Updater struct {
	Kubernetes *Kubernetes
	Cluster    Cluster
	// Sets are the servers' StatefulSet, and then the witness's.
	Sets []string
	Log  *slog.Logger

	complete atomic.Bool
}

// ServeHTTP is the readiness probe. It passes while all pods are updated and ready, so that
// helm --wait waits for that.
func (u *Updater) ServeHTTP(w http.ResponseWriter, _ *http.Request) {
	if !u.complete.Load() {
		http.Error(w, "not all pods are updated and ready: see the log", http.StatusServiceUnavailable)
	}
}

// Run updates pods until ctx ends. It acts only while the StatefulSets have the checksum, so the
// updater of an earlier revision stands by while it is replaced.
func (u *Updater) Run(ctx context.Context, checksum string) {
	for last := ""; ctx.Err() == nil; _ = retry.Sleep(ctx, pollInterval) {
		complete, err := u.step(ctx, checksum)
		if was := u.complete.Swap(complete); complete && !was {
			u.Log.Info("all pods are updated and ready")
		}
		if err != nil && err.Error() != last {
			u.Log.Info("waiting", "reason", err)
		}
		last = fmt.Sprint(err)
	}
}

// step makes at most one change.
func (u *Updater) step(ctx context.Context, checksum string) (complete bool, err error) {
	var pods []pod
	for _, name := range u.Sets {
		set, own, err := u.Kubernetes.pods(ctx, name)
		if err != nil {
			return false, err
		}
		if set.Metadata.Annotations[checksumKey] != checksum ||
			set.Status.ObservedGeneration != set.Metadata.Generation {
			return false, fmt.Errorf("the StatefulSet %s is at another revision", name)
		}
		pods = append(pods, own...)
	}
	var status *pb.StatusResponse
	var statusErr error
	if slices.ContainsFunc(pods, func(p pod) bool { return p.outdated }) {
		status, statusErr = u.Cluster.Status(ctx)
	}
	switch p, err := newRelease(pods, status).next(); {
	case err != nil:
		return false, errors.Join(err, statusErr)
	case p == nil:
		return true, nil
	case p.primaryOf != "" && p.serves():
		// Unlike a shutdown, a switchover wakes and checks the successor while the primary still
		// serves.
		if err := u.Cluster.Switchover(ctx, p.primaryOf); err != nil {
			return false, fmt.Errorf("move the primary off %s: %w", p.name, err)
		}
		u.Log.Info("moved the primary", "from", p.name)
	default:
		if err := u.Kubernetes.remove(ctx, *p); err != nil {
			return false, err
		}
		u.Log.Info("replacing", "pod", p.name)
	}
	return false, nil
}

// Prepare runs before an upgrade or rollback after which the leaving pods do not exist. It takes
// their vote, or refuses if they are needed. Without such pods, it needs no working cluster.
func (u *Updater) Prepare(ctx context.Context, leaving []string) error {
	var pods []pod
	for _, name := range u.Sets {
		set, own, err := u.Kubernetes.pods(ctx, name)
		if err == nil && set.Spec.UpdateStrategy.RollingUpdate != nil {
			// OnDelete is invalid with this defaulted field, which server-side apply cannot remove.
			err = u.Kubernetes.call(
				ctx,
				http.MethodPatch,
				u.Kubernetes.setPath(name),
				`{"spec": {"updateStrategy": {"rollingUpdate": null}}}`,
				nil,
			)
		}
		if err != nil && !errors.Is(err, errNotFound) {
			return err
		}
		pods = append(pods, own...)
	}
	status, statusErr := u.Cluster.Status(ctx)
	r := newRelease(pods, status)
	if err := r.mayShrink(leaving); err != nil {
		return errors.Join(fmt.Errorf("refusing to scale down: %w", err), statusErr)
	}
	if r.voters == 0 {
		return nil
	}
	return u.Cluster.Demote(ctx, leaving)
}
