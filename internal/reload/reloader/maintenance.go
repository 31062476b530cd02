// SPDX-License-Identifier: Apache-2.0

//go:build linux

package reloader

import (
	"context"
	"os"
	"slices"
	"sync"
	"time"

	"github.com/hastate/hastate/internal/status/problem"
	"github.com/hastate/hastate/node"
)

// ForceFile exists while "hanode install" may restart a server whose node objects.
const ForceFile = InstallDir + "/force"

// canaryTimeout limits Maintenance.TimeCanary.
const canaryTimeout = time.Minute

// Maintenance is one step that "hanode install" asks of a node.
type Maintenance struct {
	// Guard asks whether the node may be restarted, with NextVersion as its FixedVersion.
	Guard       bool
	NextVersion string
	// Check runs the server's check.
	Check bool
	// Drain moves the requests away, and waits this long for the rest. The server then gets no
	// balanced requests until Undrain.
	Drain   time.Duration
	Undrain bool
	// TimeCanary measures the server's speed.
	TimeCanary bool
}

// drain keeps requests from a node's servers between two steps.
type drain struct {
	mu sync.Mutex
	// undo is nil unless the servers are drained.
	undo func()
}

// replace ends the drain in effect. undo ends the next one, and may be nil.
func (d *drain) replace(undo func()) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.undo != nil {
		d.undo()
	}
	d.undo = undo
}

// maintain does a step.
func (r *Reloader) maintain(ctx context.Context, n *node.Node, step Maintenance) (res Response) {
	switch {
	case step.Guard:
		if err := r.guardReload(ctx, n, false, step.NextVersion); err != nil {
			res.Error = err.Error()
		}
	case step.Drain > 0:
		ctx, cancel := context.WithTimeout(ctx, step.Drain)
		defer cancel()
		vacate := n.Drain
		if r.server != nil && r.server.IsWorker() {
			vacate = r.server.Vacate
		}
		undo, err := vacate(ctx)
		r.drain.replace(undo)
		if err != nil {
			res.Busy = err.Error()
		}
	case step.Undrain:
		r.drain.replace(nil)
	case r.server == nil:
	case step.Check:
		res.Error = r.server.Check().Now(ctx)
	case step.TimeCanary:
		ctx, cancel := context.WithTimeout(ctx, canaryTimeout)
		defer cancel()
		res.Canary = r.server.TimeCanary(ctx)
	}
	return res
}

// guardReload returns an error if the next configuration would cost a working server, or leave its
// group without a primary.
func (r *Reloader) guardReload(ctx context.Context, n *node.Node, keepsServer bool, nextVersion string) error {
	if _, err := os.Stat(ForceFile); err == nil {
		return nil
	}
	if err := checkVersionChange(n, r.options, nextVersion); err != nil {
		return err
	}
	if r.server == nil || keepsServer {
		return nil
	}
	return r.server.CheckRestart(ctx)
}

// serverProblems are what only the parent of the model server knows.
func (r *Reloader) serverProblems() []problem.Problem {
	n := r.node.Load()
	if n == nil || r.server == nil {
		return nil
	}
	var failed []problem.Problem
	if failure := r.server.Check().Failure(); failure != "" {
		group := groupOf(r.options)
		failed = append(failed, problem.New(problem.ServerCheckFails, problem.Server(group, r.options.NodeID),
			"its model server of group %s would not start again: %s", group, failure).
			Fix("move its requests elsewhere (in a fleet: 'hactl host drain'), and repair or reboot the host"))
	}
	return slices.Concat(failed, r.versionProblems(n))
}
