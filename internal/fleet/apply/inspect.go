// SPDX-License-Identifier: Apache-2.0

package apply

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/hastate/hastate/internal/fleet/provision"
	"github.com/hastate/hastate/internal/security/auth"
	"github.com/hastate/hastate/internal/status/revision"
)

// passwordTries is how many sudo passwords are tried on one host.
const passwordTries = 3

// Inspect plans a run, and changes nothing. The caller must close the run, even after an error.
func Inspect(ctx context.Context, options Options) (r *Run, err error) {
	r, err = inspectAllHosts(ctx, options)
	if err != nil {
		return r, err
	}
	r.skipDrainedNodes()
	if r.mustRefound() {
		err = r.refound()
	} else {
		err = r.inspectCluster(ctx)
	}
	// An older host may be why the cluster does not respond, so that error comes first.
	if err := cmp.Or(r.refuseOlderRelease(), err); err != nil {
		return r, err
	}
	if err := r.checkIdentities(); err != nil {
		return r, err
	}
	r.Revision, err = r.Plan.Revision()
	if err != nil {
		return r, err
	}
	if err := r.checkHistory(); err != nil {
		// Another run may have begun since the directory was fetched.
		return r, cmp.Or(r.checkCopyUnchanged(ctx), err)
	}
	if err := r.choosePackages(ctx); err != nil {
		return r, err
	}
	// The checks find out which release a package has.
	err = r.preflight(ctx)
	if err := cmp.Or(r.refuseOlderPackage(), err); err != nil {
		return r, err
	}
	return r, r.planSteps(ctx)
}

// inspectAllHosts returns a run that knows its hosts, and not yet the cluster.
func inspectAllHosts(ctx context.Context, options Options) (*Run, error) {
	r := &Run{Options: options}
	if r.OnHost {
		return r, r.inspectThisHost(ctx)
	}
	if err := r.listHosts(); err != nil {
		return r, err
	}
	if err := r.inspectHosts(ctx); err != nil {
		return r, err
	}
	r.spareListedMachines()
	return r, r.checkCAs()
}

// listHosts fills r.hosts and r.leaving from the plan.
func (r *Run) listHosts() error {
	for _, h := range r.Plan.Hosts {
		wanted, err := r.Plan.HostFiles(h)
		if err != nil {
			return err
		}
		r.hosts = append(r.hosts, &host{Host: h, shell: r.shellFor(h.Address), wanted: wanted})
	}
	for _, h := range r.Plan.AllSteps().Leaving {
		if r.host(h.ID) == nil {
			r.leaving = append(r.leaving, &host{Host: h.Host, shell: r.shellFor(h.Address)})
		}
	}
	return nil
}

// inspectHosts inspects every host. A host that ssh does not reach is not an error yet, because the
// run may be able to do without it.
func (r *Run) inspectHosts(ctx context.Context) error {
	// Try all hosts at once, without prompts.
	inParallel(r.allHosts(), func(h *host) { h.inspect(ctx) })

	// Retry the hosts that need the operator's input, one at a time.
	lastPassword := ""
	var errs []error
	for _, h := range r.allHosts() {
		if err := r.retryWithPrompts(h, &lastPassword, func() { h.inspect(ctx) }); err != nil {
			return err
		}
		failedOnHost := h.inspectErr != nil && exitCode(h.inspectErr) != exitSSH
		if failedOnHost {
			errs = append(errs, fmt.Errorf("inspect %s: %w", h.Address, h.inspectErr))
		}
	}
	if errs == nil {
		return nil
	}
	return Error{
		Cause: errors.Join(errs...),
		Advice: "nothing was done: apply needs ssh, and root or sudo without requiretty on each host; " +
			"without a terminal, sudo must not need a password",
	}
}

// retryWithPrompts repeats an inspection that failed for lack of the operator's input. It lets
// ssh prompt, and asks for the sudo password. lastPassword is the password that was entered last,
// or "". It is tried first, and replaced by each new one.
func (r *Run) retryWithPrompts(h *host, lastPassword *string, inspect func()) (err error) {
	if r.Password == nil {
		return nil // there is no terminal
	}

	// A prompt cannot help if ssh did not even connect.
	loginFailed := exitCode(h.inspectErr) == exitSSH && !strings.Contains(h.inspectErr.Error(), "connect to host")
	if loginFailed {
		h.prompts = true
		inspect()
	}

	for try := range passwordTries {
		if exitCode(h.inspectErr) != exitNeedsPassword {
			break
		}
		canReusePassword := try == 0 && *lastPassword != ""
		if !canReusePassword {
			*lastPassword, err = r.Password(h.Address)
			if err != nil {
				return err
			}
		}
		h.password = *lastPassword
		inspect()
	}
	return nil
}

// checkCAs keeps the run from changing a host that belongs to another cluster.
func (r *Run) checkCAs() error {
	ca, _ := os.ReadFile(r.Plan.Path("ca.pem")) // a new directory has none
	ca = append(ca, r.Plan.TrustInUse().PEM()...)
	for _, h := range r.hosts {
		// The CA may be at the top of the directory, or in this host's subdirectory.
		knownCAs := string(ca) + h.wanted["ca.pem"]
		if h.isInstalled() && !h.trusts(knownCAs) {
			return errAnotherFleet(h.Address)
		}
	}
	// A leaving host with another CA already has a new use. Treat it as empty, to leave it alone.
	for _, h := range r.leaving {
		if h.isInstalled() && !h.trusts(string(ca)) {
			h.installed = nil
			h.facts = nil
		}
	}
	return nil
}

// inspectCluster connects to the cluster. The run goes on without one if there is none yet, or if
// it is down.
func (r *Run) inspectCluster(ctx context.Context) error {
	var connectErr error
	if r.clusterMayExist() && !r.allExpired() {
		connectErr = r.connectOnce(ctx)
		// Starting hosts would not fix a denied certificate, or a canceled run.
		if connectErr == nil || auth.Denied(connectErr) || ctx.Err() != nil {
			return connectErr
		}
	}

	r.Starts = !slices.ContainsFunc(r.hosts, (*host).hasClusterData)
	if connectErr != nil && !r.Force && r.hostsHaveLeader(ctx) {
		return Error{
			Cause:  fmt.Errorf("the cluster runs, but does not respond to this machine: %w", connectErr),
			Advice: "nothing was done: see 'hactl status'; to change the hosts regardless, add --force",
		}
	}
	return nil
}

// clusterMayExist reports whether the directory has a CA, and some host may be running a member.
func (r *Run) clusterMayExist() bool {
	if _, err := os.Stat(r.Plan.Path("ca.pem")); err != nil {
		return false
	}
	return slices.ContainsFunc(r.allHosts(), func(h *host) bool {
		return h.unreachable() || (h.running() && h.hasClusterData())
	})
}

// connectOnce makes one attempt to connect. The attempt gets a shorter timeout if at least half of
// the hosts are stopped and none is leaving, which probably means that a first install has failed.
func (r *Run) connectOnce(ctx context.Context) error {
	stopped := 0
	for _, h := range r.hosts {
		if !h.unreachable() && !h.running() {
			stopped++
		}
	}
	if len(r.leaving) == 0 && 2*stopped >= len(r.hosts) {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, callTimeout/4)
		defer cancel()
	}
	return r.connect(ctx, 0)
}

// Unreachable returns an error if ssh cannot reach a host of the file.
func (r *Run) Unreachable() error { return unreachableError(r.hosts) }

func unreachableError(hosts []*host) error {
	var errs []error
	for _, h := range hosts {
		if h.unreachable() {
			errs = append(errs, fmt.Errorf("%s is unreachable: %w", h.Address, h.inspectErr))
		}
	}
	if errs == nil {
		return nil
	}
	return Error{
		Cause:  errors.Join(errs...),
		Advice: "run apply again when ssh reaches it; if the host is lost, replace it in " + provision.FleetFile,
	}
}

// checkHistory refuses a directory that does not descend from the revisions of the cluster and of
// each host, because it would undo another operator's change. It accepts such a directory with
// Overwrite, or if it has the same files as the newest revision. It then adds the unknown revisions
// to the directory's history.
func (r *Run) checkHistory() (err error) {
	revisions := []revision.Revision{r.recorded}
	places := []string{"the cluster"}
	for _, h := range r.hosts {
		revisions = append(revisions, h.revision())
		places = append(places, h.Address)
	}
	sameFiles := maps.Equal(revision.Newest(revisions...).Hosts, r.Revision.Hosts) || r.Plan.MatchesRebuiltHosts()

	for i, found := range revisions {
		hasNoRevision := found.Number == 0
		if hasNoRevision || r.Plan.Knows(found) {
			continue
		}
		if !sameFiles && !r.Overwrite {
			r.Steps = r.installSteps() // they show the operator what would be undone
			return divergedError(found, places[i])
		}
		r.Plan.Supersede(found)
	}

	// Superseding a revision may have raised the directory's number.
	r.Revision, err = r.Plan.Revision()
	return err
}

// divergedError describes a revision that the cluster or a host has, and the directory lacks.
func divergedError(missing revision.Revision, place string) error {
	origin := ""
	if missing.By != "" {
		origin = fmt.Sprintf(", which %s applied at %s", missing.By, missing.At.Format(time.RFC3339))
	}
	return Error{
		Cause: fmt.Errorf("this directory is older than the fleet, or has diverged: it lacks revision %d of %s%s",
			missing.Number, place, origin),
		Advice: "nothing was done: get the fleet.yaml that was applied last, make your change there, and apply again; " +
			"to undo the other changes, add --overwrite",
	}
}
