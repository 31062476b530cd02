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
	"github.com/hastate/hastate/internal/fleet/provision"
	"github.com/hastate/hastate/internal/primary/spare"
	"github.com/hastate/hastate/internal/status/condition"
	"github.com/hastate/hastate/internal/status/problem"
	"github.com/hastate/hastate/internal/status/revision"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// Maintenance describes a drain, a resume or a reboot.
type Maintenance struct {
	// Host is an address or an ID. With "", it is this host for Options.OnHost, and all hosts for Reboot.
	Host string
	// Reason is shown to other operators while the host is drained.
	Reason string
	// TakeOver accepts a host that another operator has drained.
	TakeOver bool
	// DrainTimeout is how long a drain waits for requests and jobs.
	DrainTimeout time.Duration
	// ResumeTimeout is how long a host may take to boot, and to load its models.
	ResumeTimeout time.Duration
	// Command runs as root on each host before Reboot reboots it, unless it is "".
	Command string
}

// Drain takes a host's model servers out of service until Resume, and returns when they have exited.
// It also returns the host's address.
func Drain(ctx context.Context, options Options, m Maintenance) (address string, err error) {
	r, h, err := inspectForHost(ctx, options, m.Host)
	if err != nil {
		return "", err
	}
	if h.unreachable() && !r.Force {
		return "", Error{
			Cause:  fmt.Errorf("%s is unreachable: %w", h.Address, h.inspectErr),
			Advice: "nothing was done: if it is already off, --force marks it as drained",
		}
	}
	defer r.Close(ctx)
	ctx, r.cancel = context.WithCancelCause(ctx)
	defer r.cancel(nil)
	if err := r.beginMaintenance(ctx, "host drain "+h.Address); err != nil {
		return "", err
	}
	if err := r.checkOwner(h, m); err != nil {
		return "", err
	}

	release, err := r.drain(ctx, h, m, "drain")
	release()
	return h.Address, err
}

// beginMaintenance connects, and takes the lock. With that, each of two drains sees the other's mark.
func (r *Run) beginMaintenance(ctx context.Context, purpose string) (err error) {
	if err := r.connect(ctx, 0); err != nil {
		return Error{
			Cause:  fmt.Errorf("the cluster does not respond: %w", err),
			Advice: "nothing was done: see 'hactl status'",
		}
	}
	if err := r.takeLock(ctx, purpose); err != nil {
		return err
	}
	if r.lock.waited && !r.OnHost {
		inParallel(r.hosts, func(h *host) { h.inspect(ctx) })
	}
	r.drained, _, err = r.cluster.drained(ctx)
	return err
}

// checkOwner refuses to touch another operator's drain, unless the operator takes it over.
func (r *Run) checkOwner(h *host, m Maintenance) error {
	mark, marked := r.drained[h.ID]
	if !marked || mark.By == r.Operator || m.TakeOver {
		return nil
	}
	return Error{
		Cause:  errors.New(describeDrain(h, mark)),
		Advice: "ask that operator, or add --take-over",
	}
}

func describeDrain(h *host, mark revision.Drain) string {
	if mark.By == "" {
		return h.Address + " is drained"
	}
	text := fmt.Sprintf("%s was drained by %s at %s", h.Address, mark.By, mark.At.Format(time.RFC3339))
	if mark.Reason != "" {
		text += ": " + mark.Reason
	}
	return text
}

// drain needs the lock. action is its name in the audit trail. The spares that it has started stay
// until release is called, which is never nil.
func (r *Run) drain(ctx context.Context, h *host, m Maintenance, action string) (release func(), err error) {
	release = func() {}
	if err := h.checkRelease(); err != nil {
		return release, err
	}
	// No spare starts for a drain that the quorum rules out.
	if err := r.awaitDispensable(ctx, h, r.checkQuorumLasts); err != nil {
		return release, err
	}
	release = r.startSparesFor(ctx, func(group string) []string { return r.sparesElsewhere(h, group) })
	if err := r.awaitDispensable(ctx, h, r.checkQuorumLasts, r.checkModelsLast); err != nil {
		return release, err
	}
	r.warnOfFailingChecks(h)

	r.auditAs(ctx, action+"-"+h.ID)
	mark := revision.Drain{By: r.Operator, At: time.Now().UTC(), Reason: m.Reason}
	if earlier := r.drained[h.ID]; earlier.By == mark.By {
		mark.At = earlier.At
		mark.Reason = cmp.Or(mark.Reason, earlier.Reason)
	}
	if err := r.markDrained(ctx, h.ID, &mark); err != nil || h.unreachable() {
		return release, err
	}
	err = h.change(ctx, r.report, drainScript, nil, "install-drain", "--timeout", m.DrainTimeout.String())
	if err != nil {
		return release, Error{
			Cause:  fmt.Errorf("drain %s: %w", h.Address, err),
			Advice: "it is marked as drained: run 'hactl host drain " + h.Address + "' again, or resume it",
		}
	}
	return release, nil
}

// inspectForHost inspects the fleet, and returns the host with an address or ID.
func inspectForHost(ctx context.Context, options Options, name string) (*Run, *host, error) {
	r, err := inspectAllHosts(ctx, options)
	if err != nil {
		return nil, nil, err
	}
	h, err := r.hostNamed(name)
	return r, h, err
}

// hostNamed returns the host with an address or ID. On a host, that can only be this one.
func (r *Run) hostNamed(name string) (*host, error) {
	isNamed := func(h *host) bool { return strings.EqualFold(h.Address, name) || h.ID == name }
	if own := r.hosts[0]; r.OnHost && name != "" && !isNamed(own) {
		return nil, Error{
			Cause:  fmt.Errorf("this host is %s, and not %q", own.Address, name),
			Advice: "run the command on that host, or add --dir with the fleet's directory",
		}
	}
	var addresses []string
	for _, h := range r.hosts {
		if r.OnHost || isNamed(h) {
			return h, nil
		}
		addresses = append(addresses, h.Address)
	}
	return nil, Error{
		Cause:  fmt.Errorf("%s has no host %q", provision.FleetFile, name),
		Advice: "name one of " + strings.Join(addresses, ", "),
	}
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

// drained returns the marks in the store, and their session, which may be nil.
func (c cluster) drained(ctx context.Context) (revision.Drained, *pb.Session, error) {
	record, err := c.get(ctx, revision.DrainedSession)
	return revision.ParseDrained(record.GetValue()), record, err
}

// markDrained sets a host's mark in the store and in r.drained, or with nil removes it.
func (r *Run) markDrained(ctx context.Context, hostID string, mark *revision.Drain) error {
	err := r.retryFor(ctx, recoveryTimeout, func() error {
		marks, old, err := r.cluster.drained(ctx)
		if _, isMarked := marks[hostID]; err != nil || !isMarked && mark == nil {
			return err
		}
		delete(marks, hostID)
		if mark != nil {
			marks[hostID] = *mark
		}
		r.drained = marks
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
