// SPDX-License-Identifier: Apache-2.0

// Package apply makes a fleet match its directory: it compares the directory with what the hosts
// and the cluster have now, and runs "hanode install" over ssh. It keeps no progress, so any run
// finishes an interrupted one.
package apply

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/hastate/hastate/internal/cluster/provision"
	"github.com/hastate/hastate/internal/cluster/revision"
	"github.com/hastate/hastate/internal/security/auth"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// maxConnections stays below sshd's default MaxStartups, for a jump host.
const maxConnections = 8

// Options are those of one run.
type Options struct {
	Plan *provision.Plan
	// Write writes the plan.
	Write func() error
	// TLS returns the admin's settings. For a new directory, it is called after Write.
	TLS func() (*tls.Config, error)
	// Package may be nil.
	Package *Package
	// Force accepts risks to availability, and Overwrite the loss of changes that the directory
	// does not have.
	Force, Overwrite bool
	// Operator is who the cluster names to others.
	Operator string
	// Password asks for the sudo password of a host. It is nil without a terminal.
	Password func(host string) (string, error)
	// Progress gets one line at a time.
	Progress func(line string)
}

// Error is a failure, with what to do about it.
type Error struct {
	Cause  error
	Advice string
}

func (e Error) Error() string { return e.Cause.Error() }
func (e Error) Unwrap() error { return e.Cause }

// Run is an inspected fleet.
type Run struct {
	Options
	// Steps is empty if nothing differs.
	Steps []Step
	// Revision is that of the directory.
	Revision revision.Revision
	// Starts is set if there was no working cluster.
	Starts bool

	// leaving has the hosts that are no longer in the file.
	hosts, leaving []*host
	// cluster has no client, and status is nil, until the cluster has responded.
	cluster cluster
	status  *pb.StatusResponse
	stored  revision.Revision
	lock    *lock
	cancel  context.CancelCauseFunc
	written bool
	// mu guards Progress and status while several hosts start.
	mu sync.Mutex
}

// Inspect plans a run, and changes nothing. The caller must close the run, even after an error.
func Inspect(ctx context.Context, o Options) (r *Run, err error) {
	r = &Run{Options: o}
	for _, h := range o.Plan.Hosts {
		wanted, err := o.Plan.HostFiles(h)
		if err != nil {
			return r, err
		}
		r.hosts = append(r.hosts, &host{Host: h, shell: shell{address: h.Address}, wanted: wanted})
	}
	for _, h := range o.Plan.AllSteps().Leaving {
		if r.host(h.ID) == nil {
			r.leaving = append(r.leaving, &host{Host: h.Host, shell: shell{address: h.Address}})
		}
	}
	r.Revision, err = o.Plan.Revision()
	if err != nil {
		return r, err
	}
	for _, stage := range []func(context.Context) error{r.inspectHosts, r.inspectCluster, r.checkHistory, r.plan} {
		if err := stage(ctx); err != nil {
			return r, err
		}
	}
	return r, nil
}

// Close releases the lock and the connection.
func (r *Run) Close(ctx context.Context) {
	if r.lock != nil {
		r.lock.release(ctx)
	}
	if r.cluster.Client != nil {
		_ = r.cluster.Close()
	}
}

func (r *Run) host(id string) *host {
	for _, h := range slices.Concat(r.hosts, r.leaving) {
		if h.ID == id {
			return h
		}
	}
	return nil
}

func (r *Run) report(line string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.Progress(line)
}

// inspectHosts first tries all hosts at once, without questions.
func (r *Run) inspectHosts(ctx context.Context) error {
	all := slices.Concat(r.hosts, r.leaving)
	var group errgroup.Group
	group.SetLimit(maxConnections)
	for _, h := range all {
		group.Go(func() error {
			h.inspect(ctx)
			return nil
		})
	}
	_ = group.Wait() // each host has its own error
	password := ""
	for _, h := range all {
		if err := r.authenticate(ctx, h, &password); err != nil {
			return err
		}
		if h.err != nil && exitCode(h.err) != exitSSH {
			return Error{
				fmt.Errorf("inspect %s: %w", h.Address, h.err),
				"nothing was done: apply needs ssh, and root or sudo on each host; " +
					"without a terminal, sudo must not need a password",
			}
		}
	}
	ca, _ := os.ReadFile(r.Plan.Path("ca.pem")) // a new directory has none
	for _, h := range r.hosts {
		if h.installed != nil && !h.trusts(string(ca)+h.wanted["ca.pem"]) {
			return Error{
				fmt.Errorf("%s belongs to a cluster with another CA than this directory's", h.Address),
				"nothing was done: use that cluster's directory; " +
					"if it is lost, see 'If the directory is lost' in docs/production.md",
			}
		}
	}
	for _, h := range r.leaving {
		if h.installed != nil && !h.trusts(string(ca)) { // the machine has a new use
			h.installed = nil
			h.facts = nil
		}
	}
	return nil
}

// authenticate lets ssh ask its questions, and asks for the sudo password unless the last one
// works.
func (r *Run) authenticate(ctx context.Context, h *host, password *string) (err error) {
	if r.Password == nil {
		return nil
	}
	if exitCode(h.err) == exitSSH && !strings.Contains(h.err.Error(), "connect to host") {
		h.prompts = true
		h.inspect(ctx)
	}
	for try := 0; try < 3 && exitCode(h.err) == exitNeedsPassword; try++ {
		if try > 0 || *password == "" {
			*password, err = r.Password(h.Address)
			if err != nil {
				return err
			}
		}
		h.password = *password
		h.inspect(ctx)
	}
	return nil
}

// inspectCluster does without the cluster if there is none yet, or if starting hosts may bring it
// back.
func (r *Run) inspectCluster(ctx context.Context) error {
	all := slices.Concat(r.hosts, r.leaving)
	_, missing := os.Stat(r.Plan.Path("ca.pem"))
	var err error
	if missing == nil &&
		slices.ContainsFunc(all, func(h *host) bool { return h.err != nil || h.running() && h.facts["member"] != "" }) {
		connecting := ctx
		stopped := slices.DeleteFunc(slices.Clone(all), func(h *host) bool { return h.err != nil || h.running() })
		if 2*len(stopped) >= len(all) && len(r.leaving) == 0 {
			var cancel func() // a first install has probably failed
			connecting, cancel = context.WithTimeout(ctx, callTimeout/4)
			defer cancel()
		}
		if err = r.connect(connecting, 0); err == nil || auth.Denied(err) || ctx.Err() != nil {
			return err
		}
	}
	r.Starts = true
	switch {
	case r.Force:
	case r.Unreachable() != nil:
		return r.Unreachable()
	case err != nil && !slices.ContainsFunc(r.hosts, func(h *host) bool { return !h.running() }):
		return Error{
			fmt.Errorf("the cluster does not respond: %w", err),
			"nothing was done: see 'hactl status'; if this change is the fix, add --force",
		}
	}
	return nil
}

func (r *Run) connect(ctx context.Context, patience time.Duration) error {
	c, err := r.dial(ctx)
	if err != nil {
		return err
	}
	err = r.settle(ctx, patience, func() (err error) {
		r.stored, err = c.revision(ctx)
		if err == nil {
			r.status, err = c.status(ctx)
		}
		return err
	})
	if err != nil {
		return errors.Join(err, c.Close())
	}
	r.cluster = c
	return nil
}

// Unreachable returns an error if ssh cannot reach a host of the file.
func (r *Run) Unreachable() error {
	var errs []error
	for _, h := range r.hosts {
		if h.err != nil {
			errs = append(errs, fmt.Errorf("%s is unreachable: %w", h.Address, h.err))
		}
	}
	if errs == nil {
		return nil
	}
	return Error{
		errors.Join(errs...),
		"run apply again when ssh reaches it; if the host is lost, replace it in " + provision.FleetFile,
	}
}

// checkHistory refuses a directory that does not descend from what the cluster and each host have,
// unless it has the same files.
func (r *Run) checkHistory(context.Context) (err error) {
	seen := []revision.Revision{r.stored}
	where := []string{"the cluster"}
	for _, h := range r.hosts {
		seen = append(seen, h.revision())
		where = append(where, h.Address)
	}
	same := maps.Equal(revision.Newest(seen...).Hosts, r.Revision.Hosts)
	for i, other := range seen {
		if other.Number == 0 || r.Plan.Knows(other) {
			continue
		}
		if same || r.Overwrite {
			r.Plan.Supersede(other)
			continue
		}
		origin := ""
		if other.By != "" {
			origin = fmt.Sprintf(", which %s applied at %s", other.By, other.At.Format(time.RFC3339))
		}
		r.Steps = r.differences()
		return Error{
			fmt.Errorf("this directory is older than the fleet, or has diverged: it lacks revision %d of %s%s",
				other.Number, where[i], origin),
			"nothing was done: get the directory that was applied last, and make your change there; " +
				"to undo the other changes, add --overwrite",
		}
	}
	r.Revision, err = r.Plan.Revision()
	return err
}
