// SPDX-License-Identifier: Apache-2.0

package child

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/prometheus/procfs"

	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/engine/adapter"
	"github.com/hastate/hastate/internal/engine/weights/watcher"
	"github.com/hastate/hastate/internal/status/condition"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// A weights daemon keeps a model on the GPU, and its server maps that memory. systemd starts the
// daemon, and starts it again after any exit. The node only ties the two together: the daemon's exit
// ends the server, and a server with wrong answers takes the daemon with it.

const (
	// daemonVariable is in the environment of the daemon's processes. hanode-weights@.service sets it.
	daemonVariable = "HASTATE_WEIGHTS_DAEMON_OF"
	// daemonInterval is how often the node looks for the daemon.
	daemonInterval = 500 * time.Millisecond
)

// daemonProcesses returns the processes of the server's daemon, oldest first. It leaves out the
// resource tracker, which outlasts the others to clean up.
func (c *Child) daemonProcesses() []procfs.ProcStat {
	processes, _ := withVariable(daemonVariable, c.cfg.Daemon) // without /proc, no server starts
	processes = slices.DeleteFunc(processes, isResourceTracker)
	slices.SortStableFunc(processes, func(a, b procfs.ProcStat) int {
		return cmp.Or(cmp.Compare(a.Starttime, b.Starttime), cmp.Compare(a.PID, b.PID))
	})
	return processes
}

// watchDaemon ends the current life once its daemon has exited, unless ctx ends first. The server's
// mappings would keep the old weights on the GPU, beside those of the next daemon.
func (c *Child) watchDaemon(ctx context.Context) {
	if c.cfg.Daemon == "" {
		return
	}
	state, _ := c.State()

	var processes []procfs.ProcStat
	hasStarted := func() bool {
		processes = c.daemonProcesses()
		return len(processes) > 0
	}
	if retry.Poll(ctx, daemonInterval, hasStarted) != nil {
		return
	}

	daemon := processes[0].PID
	c.log.Info("watching the model server's weights daemon", "pid", daemon)
	if retry.Poll(ctx, daemonInterval, func() bool { return !hasMemory(daemon) }) == nil {
		c.crashed(state.Life, "its weights daemon has exited")
	}
}

// noteAnswers records what a status says about the weights.
func (c *Child) noteAnswers(status adapter.Status) {
	c.mu.Lock()
	defer c.mu.Unlock()
	switch {
	case c.state.Phase != Running:
	case status.Code == condition.WrongAnswers, status.Code == condition.StillWrong:
		c.weightsAreSuspect = true
	case status.Code == condition.Errors: // errors count as wrong answers only until a canary fails too
		c.weightsAreSuspect = false
	case status.Code == condition.None && status.State == pb.InstanceState_INSTANCE_STATE_READY:
		c.weightsAreSuspect = false
	}
}

// dropSuspectWeights kills the daemon if the server's answers were wrong, or if the weights' files have
// changed, because a restart would only map the same memory again. A killed process hands out nothing,
// so the next start need not wait.
func (c *Child) dropSuspectWeights() {
	c.mu.Lock()
	suspect := c.weightsAreSuspect
	c.weightsAreSuspect = false
	c.head.reloadsWeights = c.head.reloadsWeights || suspect
	c.mu.Unlock()
	if c.cfg.Daemon == "" {
		return
	}

	processes := c.daemonProcesses()
	switch {
	case suspect:
		c.log.Warn("restarting the weights daemon, because the model server's answers were wrong")
	case len(processes) > 0 && watcher.AreNewer(c.cfg.Command, processes[0].PID):
		c.log.Info("restarting the weights daemon, because the weights' files have changed")
	default:
		return
	}
	for _, p := range processes {
		if err := end(p); err != nil {
			c.log.Warn("cannot kill the weights daemon", "error", err)
		}
	}
}
