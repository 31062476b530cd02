// SPDX-License-Identifier: Apache-2.0

package apply

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/engine/adapter"
	"github.com/hastate/hastate/internal/fleet/provision"
	"github.com/hastate/hastate/internal/primary/spare"
	"github.com/hastate/hastate/internal/status/condition"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

const (
	// exitShuttingDown is the exit code of drainScript on a host that is about to go down.
	exitShuttingDown = 75
	// rebootPoll is the pause between two attempts to reach a host that reboots.
	rebootPoll = 2 * time.Second
)

// Resume starts a drained host's model servers, and returns the host's address when they serve at
// their former speed. With Force, a server's failure is a warning.
func Resume(ctx context.Context, options Options, m Maintenance) (address string, err error) {
	deadline := time.Now().Add(m.ResumeTimeout)
	r, h, err := inspectForHost(ctx, options, m.Host)
	if err != nil {
		return "", err
	}
	defer r.Close(ctx)
	_ = r.connect(ctx, 0) // the cluster may have no quorum until this host is back
	return h.Address, r.resume(ctx, h, m, deadline)
}

func (r *Run) resume(ctx context.Context, h *host, m Maintenance, deadline time.Time) error {
	if err := r.checkOwner(h, m); err != nil {
		return err
	}
	stillDrained := func(err error) error {
		return Error{
			Cause:  fmt.Errorf("resume %s: %w", h.Address, err),
			Advice: "it is still marked as drained: fix that and run resume again, or add --force to accept it",
		}
	}

	errOldFiles := fmt.Errorf("%s was away during an apply, and has old files", h.Address)
	hasOldFiles := func() bool { return slices.Contains(r.recorded.OldFiles, h.ID) }
	// Apply leaves a drained host out if its own node has a server, so such a host must start first.
	canGetFiles := !h.installed.HasServerInHostNode()
	if hasOldFiles() && canGetFiles && !r.Force {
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
		if err := r.checkOwner(h, m); err != nil {
			return err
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
		isBack := func(status *pb.StatusResponse) error { return r.checkBack(status, h, h.installed) }
		err := r.awaitStatus(ctx, patience, isBack)
		if err != nil && !r.Force {
			return stillDrained(err)
		}
	}
	r.auditAs(ctx, "resume-"+h.ID)
	return r.markDrained(ctx, h.ID, nil)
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

// checkBack returns an error unless the cluster sees the host's nodes, and can use the servers in its files.
func (r *Run) checkBack(status *pb.StatusResponse, h *host, files provision.Files) error {
	if err := checkJoined(status, []string{h.ID}); err != nil {
		return err
	}
	for _, installed := range files.ServerConfigs() {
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
