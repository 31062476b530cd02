// SPDX-License-Identifier: Apache-2.0

package apply

import (
	"context"
	"crypto/tls"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/hastate/hastate/internal/fleet/provision"
	"github.com/hastate/hastate/internal/status/revision"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// maxConnections limits the hosts that are worked on at once. It stays below sshd's default
// MaxStartups, because all connections may go through one jump host.
const maxConnections = 8

// Options configure one run.
type Options struct {
	// Plan is empty with OnHost.
	Plan *provision.Plan
	// OnHost is set if hactl runs as root on one of the hosts, without a directory. It can then read
	// that host's logs, and drain and resume it.
	OnHost bool
	// Copy is the result of Fetch. If it is nil, the hosts get no copy of the directory.
	Copy *Copy
	// Write writes Plan to the directory.
	Write func() error
	// TLS returns the admin's TLS settings. For a new directory, it is called after Write.
	TLS func() (*tls.Config, error)
	// Packages are for the hosts that do not have them yet, each for the hosts that it fits.
	Packages []*Package
	// Checkout is the source code to build packages from, or "".
	Checkout string
	// Rollout has the bake time, the step timeout and the error limit for new model versions.
	Rollout *pb.RolloutPlan
	// Force accepts risks to availability.
	Force bool
	// Overwrite accepts the loss of changes that the fleet has and the directory does not.
	Overwrite bool
	// Reseal accepts that the hosts' copy of the directory gets another seal_secret, or none.
	Reseal bool
	// Operator is the name that other operators see in the lock and in the revision.
	Operator string
	// Password asks for the sudo password of a host. It is nil without a terminal.
	Password func(host string) (string, error)
	// Progress gets one line at a time.
	Progress func(line string)
	// DescribeRollout returns the line of progress for a rollout.
	DescribeRollout func(*pb.GetRolloutResponse) string

	// standIn replaces ssh in tests.
	standIn runFunc
}

// Error is a failure, with advice for the operator.
type Error struct {
	Cause  error
	Advice string
}

func (e Error) Error() string { return e.Cause.Error() }
func (e Error) Unwrap() error { return e.Cause }

// Run is an inspected fleet, with the steps that would make it match the directory.
type Run struct {
	Options
	// Steps is empty if nothing differs.
	Steps []Step
	// Revision is the directory's revision.
	Revision revision.Revision
	// Starts is set if the inspection found no cluster, so that the run must form one.
	Starts bool

	// hosts are those in the fleet file.
	hosts []*host
	// leaving are the hosts that are no longer in the file.
	leaving []*host
	// cluster has no client until the cluster has responded.
	cluster cluster
	// tunneled is set if the client goes through ssh.
	tunneled bool
	// cutOff has the IDs of the nodes with a port that no other host reaches.
	cutOff []string
	// rolledOut has the IDs of the nodes that get their new command from a rollout.
	rolledOut []string
	// recorded is the revision that the cluster had when it first responded.
	recorded revision.Revision
	// drained has the hosts that the cluster has marked as drained.
	drained revision.Drained
	// removedKeys is set once the run has had the cluster refuse a key.
	removedKeys bool
	// lock is nil until Do has taken it.
	lock *lock
	// cancel stops Do.
	cancel context.CancelCauseFunc
	// written is set once the directory has been written.
	written bool
	// identity is the certificate for new connections. It is nil unless useTrustedIdentity has chosen one.
	identity atomic.Pointer[tls.Certificate]
	// undelivered has an error for each application's host that did not get its bundle or its package.
	undelivered []error

	// mu guards status, and serializes the calls of Progress, while several hosts start at once.
	mu sync.Mutex
	// status is the cluster's latest status. It is nil until the cluster has responded.
	status *pb.StatusResponse
}

// Close releases the lock and the connection.
func (r *Run) Close(ctx context.Context) {
	if r.lock != nil {
		r.lock.release(ctx)
	}
	if r.connected() {
		_ = r.cluster.Close()
	}
}

// allHosts returns the hosts in the file, and then those that are leaving.
func (r *Run) allHosts() []*host { return slices.Concat(r.hosts, r.leaving) }

// host returns the host with an ID, or nil.
func (r *Run) host(id string) *host {
	for _, h := range r.allHosts() {
		if h.ID == id {
			return h
		}
	}
	return nil
}

// report shows the operator one line of progress.
func (r *Run) report(line string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.Progress(line)
}
