// SPDX-License-Identifier: Apache-2.0

package apply

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/hastate/hastate/internal/gate/apikeys"
	"github.com/hastate/hastate/internal/status/revision"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// Do carries the steps out, and stops at the first that fails. It returns the problems that the
// cluster's status shows afterward.
func (r *Run) Do(ctx context.Context) (problems []string, err error) {
	ctx, r.cancel = context.WithCancelCause(ctx)
	defer r.cancel(nil)

	if err := r.keepBuiltPackages(); err != nil {
		return nil, err
	}
	if r.connected() {
		err = r.begin(ctx)
	} else {
		err = r.beginWithoutCluster(ctx)
	}
	if err == nil {
		err = r.doSteps(ctx)
	}
	if err != nil {
		if r.written && r.failedWithoutEffect(ctx, err) {
			if withdrawErr := r.withdraw(ctx); withdrawErr != nil {
				r.report("warning: this file still counts as applied: " + withdrawErr.Error())
			}
		}
		return nil, err
	}
	if err := r.verify(ctx); err != nil {
		return nil, err
	}

	r.checkVirtualAddress(ctx)

	// The steps are done, so they are confirmed even if the run has been canceled since.
	canceled := context.Cause(ctx)
	confirmErr := r.Plan.Confirm()
	if canceled == nil && confirmErr == nil {
		confirmErr = r.share(ctx)
	}
	servingErr := r.awaitServing(ctx, slices.Sorted(maps.Keys(r.Plan.Models))...)
	return r.status.GetProblems(), cmp.Or(canceled, confirmErr, servingErr, r.deliveryError(), r.openPortError())
}

// failedWithoutEffect reports whether the fleet runs as it did before the steps failed. A host undoes
// a failed install, and the cluster a failed rollout. After an interruption, they continue instead.
func (r *Run) failedWithoutEffect(ctx context.Context, err error) bool {
	if ctx.Err() != nil || exitCode(err) == exitSSH || r.removedKeys {
		return false
	}
	lasting := []string{actionStart, actionRollout, actionInstall, actionRemove}
	return !slices.ContainsFunc(
		r.Steps,
		func(step Step) bool { return step.Done && slices.Contains(lasting, step.Action) },
	)
}

// begin does what precedes the changes to the hosts. It takes the lock, records the client keys,
// writes the directory, gives the hosts its copy, and records the revision.
func (r *Run) begin(ctx context.Context) (err error) {
	if err := r.takeLock(ctx, "apply"); err != nil {
		return err
	}

	// The plan was made without the lock, so another run may have come in between.
	current, err := r.cluster.revision(ctx)
	if err != nil {
		return err
	}
	if r.lock.waited || current.ID() != r.recorded.ID() {
		return errPlanOutdated
	}
	if err := r.checkCopyUnchanged(ctx); err != nil {
		return err
	}

	if err := r.recordKeys(ctx); err != nil {
		return err
	}
	// The directory is written before the revision is recorded, so it is never behind the cluster.
	if err := r.writeDirectory(); err != nil {
		return err
	}
	if err := r.share(ctx); err != nil {
		return err
	}
	if err := r.recordRevision(ctx); err != nil {
		return err
	}
	// The audit trail must have the operator's name, so it waits until the hosts trust that.
	awaitsTrust := func(step Step) bool { return step.Action == actionTrust && !step.Done }
	if !slices.ContainsFunc(r.Steps, awaitsTrust) {
		r.audit(ctx)
	}
	return nil
}

// writeDirectory writes the plan. A second call only writes the revision, whose number checkHistory
// may have raised since.
func (r *Run) writeDirectory() (err error) {
	if r.written {
		err = r.Plan.WriteRevision()
	} else {
		err = r.Write()
	}
	r.written = err == nil
	if err != nil {
		return err
	}
	r.Revision, err = r.Plan.Revision()
	r.markDone(actionWrite)
	return err
}

// markDone marks the first step with an action as done, if there is one.
func (r *Run) markDone(action string) {
	if i := slices.IndexFunc(r.Steps, func(step Step) bool { return step.Action == action }); i >= 0 {
		r.Steps[i].Done = true
	}
}

// compareKeys returns how the client keys in the file differ from the cluster's record of them.
func (r *Run) compareKeys(ctx context.Context) (apikeys.KeyChange, error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	current, earlier := r.Plan.ClientKeys()
	return apikeys.CompareKeys(ctx, r.cluster.Client, current, earlier)
}

// recordKeys updates the cluster's record of the client keys, so that all gates refuse a removed
// key before their hosts get the new files.
func (r *Run) recordKeys(ctx context.Context) error {
	change, err := r.compareKeys(ctx)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	r.removedKeys = len(change.Removed) > 0
	return change.Record(ctx, r.cluster.Client)
}

// recordRevision stores the revision in the cluster, with the hosts that do not have it yet.
func (r *Run) recordRevision(ctx context.Context) error {
	next := r.Revision
	next.Versions = r.versions()
	next.By = r.Operator
	next.At = time.Now().UTC()
	// A run that only finishes another keeps that run's operator and time.
	if r.recorded.ID() == next.ID() {
		next.By = r.recorded.By
		next.At = r.recorded.At
	}
	for _, h := range r.hosts {
		if r.isPending(h, next) {
			next.Pending = append(next.Pending, h.ID)
		}
	}
	r.noteOldFiles(&next)

	err := r.retryFor(ctx, settleTimeout, func() error { return r.cluster.setRevision(ctx, next) })
	if err != nil {
		return err
	}
	r.markDone(actionRecord)
	return nil
}

// isPending reports whether a host has yet to get its files of a revision.
func (r *Run) isPending(h *host, next revision.Revision) bool {
	// An unreachable host has no steps, so only the last record shows what it lacks.
	if h.unreachable() {
		filesChanged := r.recorded.Hosts[h.ID] != next.Hosts[h.ID]
		return filesChanged || slices.Contains(r.recorded.Pending, h.ID)
	}
	// An upgrade replaces only the binary, so it does not count.
	return slices.ContainsFunc(r.Steps, func(step Step) bool {
		return step.host == h && !step.Done && step.Action != actionUpgrade
	})
}

// doSteps does the remaining steps in order.
func (r *Run) doSteps(ctx context.Context) error {
	for i := range r.Steps {
		step := &r.Steps[i]
		var err error
		switch {
		case step.Action == actionStart:
			err = r.startHosts(ctx) // the first start step does all of them
		case step.do != nil && !step.Done: // write, share and record have no do, because begin does them
			err = r.doStep(ctx, step)
		}
		if err != nil {
			return err
		}

		// Keep the cluster's list of pending hosts current, in case the run is interrupted.
		if step.changesHost() {
			if err := r.recordRevision(ctx); err != nil {
				return err
			}
		}
	}
	return nil
}

// startHosts does all remaining start steps. It works on several hosts at once, because they serve
// no clients yet. After a failure, it begins no further host.
func (r *Run) startHosts(ctx context.Context) error {
	var group errgroup.Group
	group.SetLimit(connectionLimit(r.hosts))

	var failed atomic.Bool
	for i := range r.Steps {
		step := &r.Steps[i]
		if step.Action != actionStart || step.Done {
			continue
		}
		group.Go(func() error {
			if failed.Load() {
				return nil
			}
			err := r.doStep(ctx, step)
			if err != nil {
				failed.Store(true)
			}
			return err
		})
	}
	return group.Wait()
}

// doStep does one step, and marks it as done. Its error names the step, and always has advice.
func (r *Run) doStep(ctx context.Context, step *Step) error {
	err := r.tryStep(ctx, step)
	if err == nil {
		step.Done = true
		return nil
	}
	advice := "fix that, and run apply again: it continues from here"
	if failure, ok := errors.AsType[Error](err); ok {
		advice = failure.Advice
	}
	advice = cmp.Or(r.resumeAdvice(step, err), advice)
	return Error{Cause: fmt.Errorf("%s %s: %w", step.Action, step.Target, err), Advice: advice}
}

// tryStep checks that the run holds the lock, does the step, and waits for the nodes of the step's
// host to join.
func (r *Run) tryStep(ctx context.Context, step *Step) error {
	if r.lock != nil {
		if err := r.retryFor(ctx, settleTimeout, func() error { return r.lock.renew(ctx) }); err != nil {
			return err
		}
	}

	r.report(step.Target + ": " + step.Summary)
	if err := step.do(ctx); err != nil {
		return err
	}
	if !step.changesHost() {
		return nil
	}

	nodes := r.runningNodes(step.host)
	// After an upgrade, wait only for the host's own node. The nodes of new servers come with the
	// install that follows.
	if step.Action == actionUpgrade {
		nodes = []string{step.host.ID}
	}
	return r.awaitStatus(ctx, settleTimeout, func(status *pb.StatusResponse) error {
		return checkJoined(status, nodes)
	})
}

// verify returns an error unless all hosts were reached and run their new configuration, or are
// drained. It also refreshes r.status.
func (r *Run) verify(ctx context.Context) error {
	if err := r.Missing(); err != nil {
		r.report("the hosts that ssh reaches have the change")
		return err
	}
	r.reportAway()
	anyHostChanged := slices.ContainsFunc(r.Steps, Step.changesHost)

	// Give the problems that a change causes time to clear. One that remains does not fail the run,
	// unless it keeps a model from serving.
	_ = r.awaitStatus(ctx, recoveryTimeout, func(status *pb.StatusResponse) error {
		if anyHostChanged && len(status.GetProblems()) > 0 {
			return errors.New(status.GetProblems()[0])
		}
		return nil
	})

	differing := slices.DeleteFunc(slices.Clone(r.status.GetFleet().GetDifferingHosts()), func(id string) bool {
		h := r.host(id)
		return h != nil && h.unreachable()
	})
	if anyHostChanged && len(differing) > 0 {
		return Error{
			Cause:  fmt.Errorf("%s did not take the new configuration", strings.Join(differing, ", ")),
			Advice: "see 'journalctl -u hanode' there, and run apply again",
		}
	}
	return nil
}
