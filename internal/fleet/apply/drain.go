// SPDX-License-Identifier: Apache-2.0

package apply

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"time"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/engine/adapter"
	"github.com/hastate/hastate/internal/fleet/provision"
	"github.com/hastate/hastate/internal/primary/spare"
	"github.com/hastate/hastate/internal/status/condition"
	"github.com/hastate/hastate/internal/status/problem"
	"github.com/hastate/hastate/internal/status/revision"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

const (
	// exitShuttingDown is the exit code of drainScript on a host that is about to go down.
	exitShuttingDown = 75
	// rebootPoll is the pause between two attempts to reach a host that reboots.
	rebootPoll = 2 * time.Second
)

// Drain takes a host's model servers out of service until Resume, and returns when they have exited.
// It waits for their requests and jobs until the timeout.
func Drain(ctx context.Context, options Options, name string, timeout time.Duration) error {
	r, h, err := inspectForHost(ctx, options, name)
	if err != nil {
		return err
	}
	if err := h.checkRelease(); err != nil {
		return err
	}
	if h.unreachable() && !r.Force {
		return Error{
			Cause:  fmt.Errorf("%s is unreachable: %w", h.Address, h.inspectErr),
			Advice: "nothing was done: if it is already off, --force marks it as drained",
		}
	}
	if err := r.connect(ctx, 0); err != nil {
		return Error{
			Cause:  fmt.Errorf("the cluster does not respond: %w", err),
			Advice: "nothing was done: see 'hactl status'",
		}
	}
	defer r.Close(ctx)

	// With the lock, each of two drains sees the other's mark.
	ctx, r.cancel = context.WithCancelCause(ctx)
	defer r.cancel(nil)
	if err := r.takeLock(ctx); err != nil {
		return err
	}
	if r.drained, _, err = r.cluster.drained(ctx); err != nil {
		return err
	}

	// No spare starts for a drain that the quorum rules out.
	if err := r.awaitDispensable(ctx, h, r.checkQuorumLasts); err != nil {
		return err
	}
	release := r.startSparesFor(ctx, func(group string) []string { return r.sparesElsewhere(h, group) })
	defer release()
	if err := r.awaitDispensable(ctx, h, r.checkQuorumLasts, r.checkModelsLast); err != nil {
		return err
	}
	r.warnOfFailingChecks(h)

	r.auditAs(ctx, "drain-"+h.ID)
	if err := r.markDrained(ctx, h.ID, true); err != nil || h.unreachable() {
		return err
	}
	if err := h.change(ctx, r.report, drainScript, nil, "install-drain", "--timeout", timeout.String()); err != nil {
		return Error{
			Cause:  fmt.Errorf("drain %s: %w", h.Address, err),
			Advice: "it is marked as drained: run drain again, or 'hactl host resume " + h.Address + "'",
		}
	}
	return nil
}

// inspectForHost inspects the fleet, and returns the host with an address or ID.
func inspectForHost(ctx context.Context, options Options, name string) (*Run, *host, error) {
	var addresses []string
	index := -1
	for i, h := range options.Plan.Hosts {
		addresses = append(addresses, h.Address)
		if strings.EqualFold(h.Address, name) || h.ID == name {
			index = i
		}
	}
	if index < 0 {
		return nil, nil, Error{
			Cause:  fmt.Errorf("%s has no host %q", provision.FleetFile, name),
			Advice: "name one of " + strings.Join(addresses, ", "),
		}
	}
	r, err := inspectAllHosts(ctx, options)
	if err != nil {
		return nil, nil, err
	}
	return r, r.hosts[index], nil
}

// awaitDispensable waits until the fleet can do without a host. With Force, it only warns.
func (r *Run) awaitDispensable(ctx context.Context, h *host, checks ...func(*host) error) error {
	patience := recoveryTimeout
	if r.Force {
		patience = 0
	}
	err := r.awaitStatus(ctx, patience, func(*pb.StatusResponse) error {
		var errs []error
		for _, check := range checks {
			errs = append(errs, check(h))
		}
		return errors.Join(errs...)
	})
	switch {
	case err == nil || ctx.Err() != nil:
		return context.Cause(ctx)
	case r.Force:
		r.report("warning: " + err.Error())
		return nil
	}
	return Error{
		Cause:  fmt.Errorf("cannot drain %s: %w", h.Address, err),
		Advice: "nothing was stopped: first resume or repair the other hosts, or add --force to accept an interruption",
	}
}

// staysUp reports whether a node runs on another host than h, and that host is not drained. A drained
// host may be rebooted at any moment.
func (r *Run) staysUp(h *host, nodeID string) bool {
	member := findMember(r.status, nodeID)
	return member.GetReachable() && !slices.ContainsFunc(r.hosts, func(other *host) bool {
		return (other == h || r.isDrained(other)) && r.needs(member, other)
	})
}

// needs reports whether a member, or a rank of its server, is on a host.
func (r *Run) needs(member *pb.Member, h *host) bool {
	return h.has(member) || slices.Contains(r.hostsOfRanks(member.GetNodeId()), h)
}

// has reports whether a member is on the host.
func (h *host) has(member *pb.Member) bool {
	return member.GetNodeId() == h.ID || hostOf(member.GetAddress()) == hostOf(h.Endpoint())
}

func (r *Run) checkQuorumLasts(h *host) error {
	var voters, away []string
	votes := false
	for _, member := range r.status.GetMembers() {
		if !isVoter(member) {
			continue
		}
		voters = append(voters, member.GetNodeId())
		if h.has(member) {
			votes = true
		} else if !r.staysUp(h, member.GetNodeId()) {
			away = append(away, member.GetNodeId())
		}
	}
	switch remaining := len(voters) - len(away) - 1; {
	case !votes || remaining > len(voters)/2:
		return nil
	case len(away) == 0:
		return fmt.Errorf("the quorum needs it, because only %s vote", strings.Join(voters, " and "))
	}
	return fmt.Errorf("the quorum needs it while %s is drained or down", strings.Join(away, " and "))
}

func (r *Run) checkModelsLast(h *host) error {
	var errs []error
	for _, group := range r.status.GetGroups() {
		ready, _ := serversOfGroup(r.status, group.GetName())
		replaces := func(id string) bool {
			return r.staysUp(h, id) && !condition.Of(findServer(r.status, group.GetName(), id)).Ejects()
		}
		if len(r.readyOn(h, group.GetName())) > 0 && !slices.ContainsFunc(ready, replaces) {
			errs = append(errs, fmt.Errorf("no other host has a ready server of %s", group.GetName()))
		}
	}
	return errors.Join(errs...)
}

// warnOfFailingChecks warns of each model that a drain leaves only with servers that would not start again.
func (r *Run) warnOfFailingChecks(h *host) {
	couldRestart := func(id string) bool { return !checkFails(r.status.GetProblemDetails(), id) }
	for _, group := range r.status.GetGroups() {
		ready, _ := serversOfGroup(r.status, group.GetName())
		left := slices.DeleteFunc(ready, func(id string) bool { return !r.staysUp(h, id) })
		if len(r.readyOn(h, group.GetName())) > 0 && len(left) > 0 && !slices.ContainsFunc(left, couldRestart) {
			r.report(fmt.Sprintf("warning: %s is left only with servers whose check fails, "+
				"and which would not start again after a crash: %s", group.GetName(), strings.Join(left, ", ")))
		}
	}
}

// checkFails reports whether one of the problems is the failing check of a node's server.
func checkFails(problems []*pb.Problem, nodeID string) bool {
	return slices.ContainsFunc(problems, func(p *pb.Problem) bool {
		return p.GetCode() == string(problem.ServerCheckFails) && p.GetNodeId() == nodeID ||
			checkFails(p.GetRelated(), nodeID)
	})
}

// readyOn returns the node IDs of a group's ready servers on a host.
func (r *Run) readyOn(h *host, group string) []string {
	ready, _ := serversOfGroup(r.status, group)
	return slices.DeleteFunc(ready, func(id string) bool { return !r.needs(findMember(r.status, id), h) })
}

// sparesElsewhere returns the spares that could replace a group's servers on a host, best first.
func (r *Run) sparesElsewhere(h *host, group string) (spares []string) {
	if len(r.readyOn(h, group)) == 0 {
		return nil
	}
	for _, record := range spare.InOrderOfUse(r.status.GetInstances()) {
		if record.GetGroup() == group && r.staysUp(h, record.GetNodeId()) {
			spares = append(spares, record.GetNodeId())
		}
	}
	return spares
}

// Resume starts a drained host's model servers, and returns when they serve at their former speed.
// The timeout includes the wait for a host that reboots. With Force, a server's failure is a warning.
func Resume(ctx context.Context, options Options, name string, timeout time.Duration) error {
	deadline := time.Now().Add(timeout)
	r, h, err := inspectForHost(ctx, options, name)
	if err != nil {
		return err
	}
	defer r.Close(ctx)
	stillDrained := func(err error) error {
		return Error{
			Cause:  fmt.Errorf("resume %s: %w", h.Address, err),
			Advice: "it is still marked as drained: fix that and run resume again, or add --force to accept it",
		}
	}

	errOldFiles := fmt.Errorf("%s was away during an apply, and has old files", h.Address)
	hasOldFiles := func() bool { return slices.Contains(r.recorded.OldFiles, h.ID) }
	// Apply leaves a drained host out if its own node has a server, so such a host must start first.
	canGetFiles := h.wanted.ServerConfig("").Group == ""

	// The cluster may have no quorum until this host is back.
	if r.connect(ctx, 0) == nil && hasOldFiles() && canGetFiles && !r.Force {
		return Error{
			Cause:  errOldFiles,
			Advice: "nothing was done: run 'hactl apply' when ssh reaches it, and then resume again",
		}
	}
	if r.connected() && !r.isDrained(h) {
		r.report("warning: " + h.Address + " is not drained, so this only checks that its servers work")
	}
	if err := r.resumeServers(ctx, h, deadline); err != nil {
		return stillDrained(err)
	}
	if !r.connected() {
		if err := r.connect(ctx, settleTimeout); err != nil {
			return stillDrained(fmt.Errorf("the cluster does not respond: %w", err))
		}
	}
	switch {
	case hasOldFiles() && r.Force:
		r.report("warning: " + errOldFiles.Error() + ": run 'hactl apply'")
	case hasOldFiles():
		return Error{Cause: errOldFiles, Advice: "its nodes run again: run 'hactl apply', and then resume again"}
	default:
		// Only now can a server with a worker on this host begin to load.
		patience := settleTimeout
		isWorker := func(s provision.ServerConfig) bool { return s.Head != "" }
		if slices.ContainsFunc(h.installed.ServerConfigs(), isWorker) {
			patience = max(patience, time.Until(deadline))
		}
		err := r.awaitStatus(ctx, patience, func(status *pb.StatusResponse) error { return r.checkBack(status, h) })
		if err != nil && !r.Force {
			return stillDrained(err)
		}
	}
	r.auditAs(ctx, "resume-"+h.ID)
	return r.markDrained(ctx, h.ID, false)
}

// resumeServers runs the resume on the host, as soon as that is up and not about to go down.
func (r *Run) resumeServers(ctx context.Context, h *host, deadline time.Time) error {
	for waiting := false; ; waiting = true {
		err := cmp.Or(h.inspectErr, h.checkRelease())
		if err == nil {
			left := max(time.Second, time.Until(deadline).Round(time.Second))
			err = h.change(ctx, r.report, drainScript, nil,
				"install-resume", "--timeout", left.String(), fmt.Sprint("--force=", r.Force))
		}
		isDown := exitCode(err) == exitSSH || exitCode(err) == exitShuttingDown
		if !isDown {
			return err
		}
		if time.Now().After(deadline) {
			return fmt.Errorf("it has not come back: %w", err)
		}
		if !waiting {
			r.report(
				fmt.Sprintf("%s: waiting up to %v for it to boot", h.Address, time.Until(deadline).Round(time.Second)),
			)
		}
		if err := retry.Sleep(ctx, rebootPoll); err != nil {
			return context.Cause(ctx)
		}
		h.inspect(ctx)
	}
}

// checkBack returns an error unless the cluster sees the host's nodes, and can use its servers.
func (r *Run) checkBack(status *pb.StatusResponse, h *host) error {
	if err := checkJoined(status, []string{h.ID}); err != nil {
		return err
	}
	for _, installed := range h.installed.ServerConfigs() {
		if err := checkJoined(status, []string{installed.NodeID}); err != nil {
			return err
		}
		id := cmp.Or(installed.Head, installed.NodeID)
		server := findServer(status, installed.Group, id)
		isAway := func(other *host) bool { return other != h && (r.isDrained(other) || other.unreachable()) }
		switch {
		case slices.ContainsFunc(r.hostsOfRanks(id), isAway): // it starts when its last host is back
		case spare.StateOf(server) == spare.Failed || condition.Of(server).Ejects():
			return fmt.Errorf("%s does not work: %s", id, server.GetReason())
		case adapter.Suspended(server) == "" && !takesRequests(status, server):
			return errors.New(strings.TrimSuffix(id+" takes no requests yet: "+server.GetReason(), ": "))
		}
	}
	return nil
}

// drained returns the marks in the store, and their session, which may be nil.
func (c cluster) drained(ctx context.Context) (revision.Drained, *pb.Session, error) {
	record, err := c.get(ctx, revision.DrainedSession)
	return revision.ParseDrained(record.GetValue()), record, err
}

// markDrained sets or removes a host's mark in the store.
func (r *Run) markDrained(ctx context.Context, hostID string, drained bool) error {
	err := r.retryFor(ctx, recoveryTimeout, func() error {
		marks, old, err := r.cluster.drained(ctx)
		if _, isMarked := marks[hostID]; err != nil || isMarked == drained {
			return err
		}
		delete(marks, hostID)
		if drained {
			marks[hostID] = revision.Drain{By: r.Operator, At: time.Now().UTC()}
		}
		return r.cluster.compareAndSwap(ctx, old, &pb.Session{Id: revision.DrainedSession, Value: marks.Encode()})
	})
	if err != nil {
		return fmt.Errorf("record whether %s is drained: %s", hostID, hastate.Reason(err))
	}
	return nil
}

func hostOf(address string) string {
	host, _, _ := net.SplitHostPort(address) // addresses are validated when members join
	return host
}
