// SPDX-License-Identifier: Apache-2.0

package apply

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/security/clientkeys"
	"github.com/hastate/hastate/internal/security/pki"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// spareTimeout is how long a step waits for a failure elsewhere to pass.
const spareTimeout = 30 * time.Second

// Do carries the steps out, and stops at the first that fails. It returns the problems that status
// then shows.
func (r *Run) Do(ctx context.Context) (problems []string, err error) {
	ctx, r.cancel = context.WithCancelCause(ctx)
	defer r.cancel(nil)
	if r.cluster.Client != nil {
		err = r.begin(ctx)
	} else if err = r.write(); err == nil {
		err = r.beginWithoutCluster(ctx)
	}
	for i := 0; i < len(r.Steps) && err == nil; i++ {
		if step := &r.Steps[i]; step.Action == actionStart {
			err = r.startHosts(ctx)
		} else if step.do != nil && !step.Done {
			err = r.doStep(ctx, step)
		}
		if err == nil && r.lock != nil && r.Steps[i].host != nil {
			err = r.record(ctx)
		}
	}
	if err == nil && r.lock == nil { // with Force
		err = r.join(ctx)
	}
	if err != nil {
		return nil, err
	}
	if err := r.Unreachable(); err != nil {
		return nil, err
	}
	// A model that its operator has yet to pull or to start is no failure of this run.
	_ = r.await(ctx, spareTimeout, func(st *pb.StatusResponse) error {
		if len(st.GetProblems()) > 0 && r.changesHosts() {
			return errors.New(st.GetProblems()[0])
		}
		return nil
	})
	if hosts := r.status.GetFleet().GetDifferingHosts(); len(hosts) > 0 && r.changesHosts() {
		return nil, Error{
			fmt.Errorf("%s did not take the new configuration", strings.Join(hosts, ", ")),
			"see 'journalctl -u hanode' there, and run apply again",
		}
	}
	return r.status.GetProblems(), cmp.Or(context.Cause(ctx), r.Plan.Confirm())
}

func (r *Run) changesHosts() bool {
	return slices.ContainsFunc(r.Steps, func(s Step) bool { return s.host != nil })
}

func (r *Run) write() (err error) {
	if r.written {
		err = r.Plan.WriteRevision() // checkHistory may have raised its number
	} else {
		err = r.Write()
	}
	r.written = err == nil
	if r.written {
		r.Revision, err = r.Plan.Revision()
		r.markDone(actionWrite)
	}
	return err
}

func (r *Run) markDone(action string) {
	if i := slices.IndexFunc(r.Steps, func(s Step) bool { return s.Action == action }); i >= 0 {
		r.Steps[i].Done = true
	}
}

func (r *Run) compareKeys(ctx context.Context) (clientkeys.Change, error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	current, earlier := r.Plan.ClientKeys()
	return clientkeys.Compare(ctx, r.cluster.Client, current, earlier)
}

// begin takes the lock. The directory is written before the revision is recorded, so it is never
// behind the cluster.
func (r *Run) begin(ctx context.Context) (err error) {
	r.lock, err = acquire(ctx, r.cluster, r.Operator, r.report, r.cancel)
	if errors.Is(err, errLocked) {
		return Error{err, "wait until it has finished, and get its directory"}
	}
	if err != nil {
		return err
	}
	if now, err := r.cluster.revision(ctx); err != nil {
		return err
	} else if now.ID() != r.stored.ID() {
		return Error{
			fmt.Errorf("%s has applied revision %d since this plan was made", now.By, now.Number),
			"run apply again",
		}
	}
	keys, err := r.compareKeys(ctx)
	if err == nil {
		recording, cancel := context.WithTimeout(ctx, callTimeout)
		defer cancel()
		err = keys.Record(recording, r.cluster.Client)
	}
	if err == nil {
		err = r.write()
	}
	if err == nil {
		err = r.record(ctx)
	}
	return err
}

// beginWithoutCluster starts the hosts that are not running, which forms the cluster or restores
// its quorum.
func (r *Run) beginWithoutCluster(ctx context.Context) error {
	err := r.startHosts(ctx)
	if err != nil || r.Force && slices.ContainsFunc(r.Steps, func(s Step) bool { return s.host != nil && !s.Done }) {
		return err
	}
	return r.join(ctx)
}

// join begins with a cluster that did not respond to the inspection.
func (r *Run) join(ctx context.Context) error {
	if err := r.connect(ctx, settleTimeout); err != nil {
		return Error{
			fmt.Errorf("the hosts are installed, but their cluster does not respond: %w", err),
			"check that the hosts reach each other's ports, and see 'hactl status'; then run apply again",
		}
	}
	if err := r.checkHistory(ctx); err != nil {
		return err
	}
	return r.begin(ctx)
}

// record stores the revision, with the hosts that do not have it yet.
func (r *Run) record(ctx context.Context) error {
	next := r.Revision
	next.By = r.Operator
	next.At = time.Now().UTC()
	if r.stored.ID() == next.ID() {
		next.By = r.stored.By
		next.At = r.stored.At
	}
	for _, h := range r.hosts {
		unknown := h.err != nil && (r.stored.Hosts[h.ID] != next.Hosts[h.ID] || slices.Contains(r.stored.Pending, h.ID))
		if unknown ||
			slices.ContainsFunc(r.Steps, func(s Step) bool {
				return s.host == h && !s.Done && s.Action != actionUpgrade
			}) {
			next.Pending = append(next.Pending, h.ID)
		}
	}
	err := r.settle(ctx, settleTimeout, func() error { return r.cluster.setRevision(ctx, next) })
	if err == nil {
		r.markDone(actionRecord)
	}
	return err
}

// startHosts works on several hosts at once, because they serve nobody yet.
func (r *Run) startHosts(ctx context.Context) error {
	var group errgroup.Group
	var failed atomic.Bool
	group.SetLimit(maxConnections)
	if slices.ContainsFunc(r.hosts, func(h *host) bool { return h.prompts }) {
		group.SetLimit(1)
	}
	for i := range r.Steps {
		if step := &r.Steps[i]; step.Action == actionStart && !step.Done {
			group.Go(func() (err error) {
				if !failed.Load() {
					err = r.doStep(ctx, step)
					failed.CompareAndSwap(false, err != nil)
				}
				return err
			})
		}
	}
	return group.Wait()
}

func (r *Run) doStep(ctx context.Context, step *Step) (err error) {
	if r.lock != nil {
		err = r.settle(ctx, settleTimeout, func() error { return r.lock.renew(ctx) })
	} else if step.host == nil {
		err = r.join(ctx)
	}
	if err == nil {
		r.report(step.Target + ": " + step.Summary)
		err = step.do(ctx)
	}
	if err == nil && step.host != nil {
		err = r.await(ctx, settleTimeout, func(st *pb.StatusResponse) error {
			if step.Action == actionUpgrade { // its servers may be yet to come
				return joined(st, []string{step.host.ID})
			}
			return joined(st, r.Plan.Nodes(step.host.Host))
		})
	}
	step.Done = err == nil
	if step.Done {
		return nil
	}
	failure := Error{Advice: "fix that, and run apply again: it continues from here"}
	_ = errors.As(err, &failure)
	return Error{fmt.Errorf("%s %s: %w", step.Action, step.Target, err), failure.Advice}
}

// spare waits until the fleet can do without a host's vote and these servers for a moment.
func (r *Run) spare(ctx context.Context, h *host, servers []string) error {
	if r.Force {
		return nil
	}
	err := r.await(ctx, spareTimeout, func(st *pb.StatusResponse) error {
		return canSpare(st, h.ID, servers, h.wanted == nil)
	})
	if err != nil {
		return Error{
			err,
			"run apply again when that is repaired or replaced in the file, or add --force to accept an interruption",
		}
	}
	return nil
}

func (r *Run) installPackage(ctx context.Context, h *host) error {
	return h.change(ctx, r.report, packageScript, r.Package.data,
		append([]string{r.Package.sum}, r.Package.command...)...)
}

// install lets a first install refuse to replace what someone has set up by hand.
func (r *Run) install(ctx context.Context, h *host) error {
	files, err := r.Plan.HostFiles(h.Host)
	if err != nil {
		return err
	}
	return h.change(ctx, r.report, installScript, archive(files), fmt.Sprint("--force=", h.installed != nil || r.Force))
}

func (r *Run) remove(ctx context.Context, h *host, nodes []string) error {
	if h.wanted == nil && h.installed != nil {
		if h.running() && !r.Force {
			if err := cmp.Or(r.Unreachable(), r.spare(ctx, h, nodes), r.keepsRedundancy(h)); err != nil {
				return err
			}
		}
		if err := h.change(ctx, r.report, removeScript, nil, fmt.Sprint("--force=", r.Force)); err != nil {
			return err
		}
	}
	for _, id := range nodes {
		err := r.settle(ctx, spareTimeout, func() error {
			_, err := call(ctx, r.cluster, pb.NewClusterServiceClient, pb.ClusterServiceClient.RemoveMember,
				&pb.RemoveMemberRequest{NodeId: id, Force: true})
			return unlessMissing(err)
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// keepsRedundancy anticipates a refusal of "hanode install --remove", which comes after it has
// stopped the servers.
func (r *Run) keepsRedundancy(h *host) error {
	if r.status.GetQuorum().GetVoters() == 3 && member(r.status, h.ID).GetRole() == pb.MemberRole_MEMBER_ROLE_VOTER {
		return Error{
			errors.New("two voters would remain, so one failure would lose the quorum"),
			"add a host or a witness to the file, or add --force",
		}
	}
	return nil
}

func unlessMissing(err error) error {
	if errors.Is(err, hastate.ErrNotFound) {
		return nil
	}
	return err
}

func (r *Run) promote(ctx context.Context, id string) error {
	return r.await(ctx, settleTimeout, func(st *pb.StatusResponse) error {
		if member(st, id).GetRole() == pb.MemberRole_MEMBER_ROLE_VOTER {
			return nil
		}
		_, err := call(
			ctx,
			r.cluster,
			pb.NewClusterServiceClient,
			pb.ClusterServiceClient.PromoteMember,
			&pb.PromoteMemberRequest{NodeId: id},
		)
		return err
	})
}

func (r *Run) revoke(ctx context.Context, paths []string) error {
	for _, path := range paths {
		cert, err := pki.Read(path)
		if errors.Is(err, fs.ErrNotExist) {
			r.report("warning: " + path + " is missing, so it cannot be revoked")
			continue
		}
		if err != nil {
			return err
		}
		// A member at the same address may not have been seen with its new one.
		err = r.settle(ctx, spareTimeout, func() error {
			_, err := call(ctx, r.cluster, pb.NewAuthServiceClient, pb.AuthServiceClient.Revoke, &pb.RevokeRequest{
				CertificateId: cert.ID,
				Name:          cert.Name,
			})
			return err
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// deleteGroup waits for the last lease to end. It never deletes an application's sessions.
func (r *Run) deleteGroup(ctx context.Context, name string) error {
	page, err := call(ctx, r.cluster, pb.NewSessionServiceClient, pb.SessionServiceClient.List, &pb.ListRequest{
		Group:    name,
		PageSize: 1,
		KeysOnly: true,
	})
	if err != nil {
		return err
	}
	if len(page.GetSessions()) > 0 {
		r.report(fmt.Sprintf(
			"warning: group %s has sessions, so it stays: 'hactl group delete %[1]s --sessions' deletes both",
			name,
		))
		return nil
	}
	return r.settle(ctx, spareTimeout, func() error {
		_, err := call(
			ctx,
			r.cluster,
			pb.NewGroupServiceClient,
			pb.GroupServiceClient.DeleteGroup,
			&pb.DeleteGroupRequest{Group: name},
		)
		return unlessMissing(err)
	})
}
