// SPDX-License-Identifier: Apache-2.0

package apply

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/hastate/hastate/internal/fleet/provision"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// Step is one item of the plan.
type Step struct {
	// Action is write, record, clear, start, upgrade, rollout, install, promote, demote, remove,
	// revoke, delete, share, trust, distrust, renew or deliver.
	Action string `json:"action"`
	// Target is a host's address, a group, the directory or "cluster".
	Target  string             `json:"target"`
	Summary string             `json:"summary"`
	Changes []provision.Change `json:"changes,omitempty"`
	Done    bool               `json:"done"`

	// host is the host that a start, an upgrade or an install changes. It is nil for other actions.
	host *host
	// needsNoCluster is set if the step prepares a host, so that it may precede the cluster.
	needsNoCluster bool
	// do carries the step out. It is nil for write, share and record, which Run.begin does.
	do func(context.Context) error
}

// changesHost reports whether the step is a start, an upgrade or an install.
func (s Step) changesHost() bool { return s.host != nil }

// The values of Step.Action.
const (
	actionWrite    = "write"
	actionRecord   = "record"
	actionStart    = "start"
	actionUpgrade  = "upgrade"
	actionInstall  = "install"
	actionPromote  = "promote"
	actionDemote   = "demote"
	actionClear    = "clear"
	actionRollout  = "rollout"
	actionRemove   = "remove"
	actionRevoke   = "revoke"
	actionDelete   = "delete"
	actionShare    = "share"
	actionTrust    = "trust"
	actionDistrust = "distrust"
	actionRenew    = "renew"
	actionDeliver  = "deliver"
)

// planSteps sets r.Steps. Expired certificates are replaced first. Lost hosts are removed and new ones
// started next, which restores the redundancy that the other steps need. Upgrades precede installs, whose files may need the new
// version. Rollouts precede them too, so that an install never changes a model's version.
func (r *Run) planSteps(ctx context.Context) error {
	lost, leaving, err := r.removalSteps()
	if err != nil {
		return err
	}
	starts, upgrades := r.startAndUpgradeSteps()
	rollouts, err := r.rolloutSteps(ctx)
	if err != nil {
		return err
	}
	first, firstErr := r.firstSteps(ctx)
	cleanup, cleanupErr := r.cleanupSteps(ctx)
	expiredGates, gates, gatesErr := r.gateSteps(ctx)
	trust, distrust := r.trustSteps()
	r.Steps = slices.Concat(
		first, trust, r.renewSteps(), expiredGates, r.clearSteps(), lost, starts, upgrades, rollouts, r.installSteps(),
		r.voteSteps(), leaving, gates, cleanup, distrust,
	)
	return errors.Join(firstErr, cleanupErr, gatesErr)
}

// firstSteps describes what Do does before it changes a host: it writes the directory, and records
// the revision and the removed client keys in the cluster.
func (r *Run) firstSteps(ctx context.Context) (steps []Step, err error) {
	if len(r.Plan.Changes) > 0 {
		steps = append(steps, r.writeStep())
	}
	share, err := r.shareSteps()
	if err != nil {
		return nil, err
	}
	steps = append(steps, share...)

	summary := fmt.Sprintf("record revision %d", r.Revision.Number)
	keysDiffer := false
	if r.connected() {
		keys, err := r.compareKeys(ctx)
		if err != nil {
			return nil, err
		}
		keysDiffer = !keys.Empty()
		if len(keys.Removed) > 0 {
			summary += ", and refuse the removed keys of " + strings.Join(keys.Removed, ", ") + " at once"
		}
	}
	recordIsOutdated := r.recorded.ID() != r.Revision.ID() || len(r.recorded.Pending) > 0
	if keysDiffer || recordIsOutdated {
		steps = append(steps, Step{Action: actionRecord, Target: "cluster", Summary: summary})
	}
	return steps, nil
}

// writeStep returns the step that writes the directory. It leaves out the changes in the hosts'
// subdirectories, because each host's step shows those.
func (r *Run) writeStep() Step {
	step := Step{Action: actionWrite, Target: r.Plan.Path(), Summary: "write the hosts' files"}
	step.Changes = slices.DeleteFunc(slices.Clone(r.Plan.Changes), func(change provision.Change) bool {
		topDir, _, _ := strings.Cut(change.Paths[0], "/")
		return r.host(topDir) != nil
	})
	return step
}

// startAndUpgradeSteps returns the steps for the hosts that are not running, and for those that run
// another version than they should.
func (r *Run) startAndUpgradeSteps() (starts, upgrades []Step) {
	for _, h := range r.hosts {
		switch {
		case h.unreachable():
		case !h.running():
			starts = append(starts, r.startStep(h))
		case h.needsPackage():
			upgrades = append(upgrades, r.upgradeStep(h, h.describePackage()+", and reload"))
		case r.runsOtherVersion(h):
			upgrades = append(upgrades, r.upgradeStep(h, "reload, to use the installed "+h.version()))
		}
	}
	slices.SortStableFunc(upgrades, func(a, b Step) int { return r.upgradeRank(a.host) - r.upgradeRank(b.host) })
	return starts, upgrades
}

// runsOtherVersion reports whether one of a host's nodes runs another version than is installed.
func (r *Run) runsOtherVersion(h *host) bool {
	return slices.ContainsFunc(r.Plan.Nodes(h.Host), func(id string) bool {
		member := findMember(r.status, id)
		return member.GetReachable() && member.GetVersion() != "" && member.GetVersion() != h.version()
	})
}

// upgradeRank puts a host with an unfinished change first, and the leader last.
func (r *Run) upgradeRank(h *host) int {
	switch {
	case h.busy():
		return 0
	case h.ID != r.status.GetLeaderId():
		return 1
	}
	return 2
}

// startStep returns the step for a host whose node is not running. It installs the host, which
// starts the node.
func (r *Run) startStep(h *host) Step {
	step := Step{Action: actionStart, Target: h.Address, host: h}
	if h.isInstalled() {
		step.Summary = "install, and start its stopped node"
		if h.isDowngraded() {
			step.Summary = h.describePackage() + ", and start its stopped node"
		}
		step.Changes = provision.Compare(h.Host, h.installed, h.wanted).Changes
	} else {
		step.Summary = "first install"
		if servers := h.wanted.Servers(); len(servers) > 0 {
			step.Summary += ", with the servers " + strings.Join(servers, ", ")
		}
	}
	step.do = func(ctx context.Context) error {
		if h.needsPackage() {
			return r.installWithPackage(ctx, h)
		}
		return r.install(ctx, h)
	}
	return step
}

// upgradeStep returns the step that reloads a host's nodes with a new binary. Their model servers
// keep running.
func (r *Run) upgradeStep(h *host, summary string) Step {
	step := Step{Action: actionUpgrade, Target: h.Address, Summary: summary, host: h}
	step.do = func(ctx context.Context) error {
		var noServers []string
		if err := r.awaitSafeToStop(ctx, h, noServers); err != nil {
			return err
		}
		if h.needsPackage() {
			return r.installPackage(ctx, h)
		}
		return h.change(ctx, r.report, reloadScript, nil, r.forceRestart()...)
	}
	return step
}

// installSteps returns the installs of the running hosts, in an order that keeps each model
// available. Hosts that are in the middle of a change, or partly down, go first.
func (r *Run) installSteps() []Step {
	var outdated []provision.Host
	differences := map[string]provision.Difference{}
	installed := map[string]provision.Files{}
	for _, h := range r.hosts {
		if !h.running() {
			continue
		}
		difference := provision.Compare(h.Host, h.installed, h.wanted)
		// A rollout will have restarted its servers already.
		difference.Interrupted = slices.DeleteFunc(difference.Interrupted, func(id string) bool {
			return slices.Contains(r.rolledOut, id)
		})
		differences[h.ID] = difference
		installed[h.ID] = h.installed
		needsInstall := r.installSummary(h, differences[h.ID]) != ""
		if needsInstall {
			outdated = append(outdated, h.Host)
		}
	}
	provision.Order(outdated, differences, installed)
	r.sparesLast(outdated, differences)

	var urgent, others []Step
	for _, next := range r.workersFirst(outdated) {
		h := r.host(next.ID)
		step := r.installStep(h, differences[h.ID])
		if h.busy() || len(h.stoppedUnits()) > 0 {
			urgent = append(urgent, step)
		} else {
			others = append(others, step)
		}
	}
	return append(urgent, others...)
}

// installSummary says what an install would do to a running host. It is empty if none is needed.
func (r *Run) installSummary(h *host, difference provision.Difference) string {
	// The installed files, and the files that the running node reports, must both have the
	// directory's digest. A node that reports no digest is not compared.
	wantedDigest := r.Revision.Hosts[h.ID]
	reportedDigest := r.status.GetFleet().GetHostDigests()[h.ID]
	installedDigest := h.revision().Own()
	digestDiffers := installedDigest != wantedDigest || (reportedDigest != "" && reportedDigest != wantedDigest)

	stopped := h.stoppedUnits()
	switch {
	case h.busy():
		return "finish an interrupted change"
	case len(stopped) > 0:
		return "install, and start " + strings.Join(stopped, ", ")
	case len(difference.Interrupted) > 0 && !h.drained():
		nodes := slices.Compact(slices.Clone(difference.Interrupted))
		if h.installed.HasServerInHostNode() {
			return "install, which moves the server of " + h.ID + " to a node of its own, and stops or restarts " +
				"the servers of " + strings.Join(nodes, ", ")
		}
		return "install, which stops or restarts the servers of " + strings.Join(nodes, ", ")
	case len(difference.Changes) > 0 || digestDiffers:
		return "install, and reload"
	}
	return ""
}

// installStep returns the step that installs the files of a running host.
func (r *Run) installStep(h *host, difference provision.Difference) Step {
	step := Step{
		Action:  actionInstall,
		Target:  h.Address,
		Summary: r.installSummary(h, difference),
		Changes: difference.Changes,
		host:    h,
	}
	step.do = func(ctx context.Context) error {
		if len(difference.Lost) > 0 && !r.Force && !h.drained() {
			if err := r.checkReplacementsRun(); err != nil {
				return err
			}
		}
		if err := r.awaitSafeToInstall(ctx, h, slices.Concat(difference.Interrupted, h.changedSets())); err != nil {
			return err
		}
		release := r.startSpares(ctx, difference.Interrupted)
		defer release()
		if err := r.install(ctx, h); err != nil || !h.installed.HasServerInHostNode() {
			return err
		}
		// Until the moved server is in the status, the next host would not know to wait for it.
		_ = r.awaitStatus(ctx, recoveryTimeout, func(status *pb.StatusResponse) error {
			return r.checkBack(status, h, h.wanted)
		})
		return nil
	}
	return step
}

// install sends a host its files, and runs "hanode install".
func (r *Run) install(ctx context.Context, h *host) error {
	// h.wanted is from before the directory was written, so it lacks the new certificates.
	files, err := r.Plan.HostFiles(h.Host)
	if err != nil {
		return err
	}
	// A first install is not forced, so that it refuses to replace what was set up by hand.
	force := h.isInstalled() || r.Force
	flags := append(r.forceRestart(), fmt.Sprint("--force=", force))
	return h.change(ctx, r.report, installScript, archive(r.withTrustInUse(files)), flags...)
}
