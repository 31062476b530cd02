// SPDX-License-Identifier: Apache-2.0

package fleet

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"github.com/hastate/hastate/internal/base/retry"
)

// logLines is how much of each process's output an error shows. A fleet has many.
const logLines = 3

// awaitServing returns the seconds from began until all nodes are ready, status shows all servers in the pool, and
// each host's gate has served a request.
func (c *cluster) awaitServing(ctx context.Context, began time.Time) (float64, error) {
	ctx, cancel := context.WithTimeout(ctx, startTimeout)
	defer cancel()
	if err := c.procs.Await(ctx, "all servers to serve", func() error { return c.checkServing(ctx) }); err != nil {
		return 0, fmt.Errorf("%w%s", err, c.procs.Logs(logLines))
	}
	return time.Since(began).Seconds(), nil
}

func (c *cluster) checkServing(ctx context.Context) error {
	if _, err := c.getAll(ctx, "/readyz", 0); err != nil {
		return err
	}
	text, err := c.status(ctx)
	if err != nil {
		return err
	}
	if n := c.Hosts * c.PerHost; strings.Count(text, " serving  ") < n && !strings.Contains(text, fmt.Sprintf(" %d of %[1]d serving", n)) {
		return fmt.Errorf("not all servers serve:\n%s", text)
	}
	for _, h := range c.hosts {
		err = errors.Join(err, new(load).request(ctx, c, h, true, 1))
	}
	return err
}

// status returns the output of hactl status.
func (c *cluster) status(ctx context.Context) (string, error) {
	cmd := exec.CommandContext(ctx, filepath.Join(c.Bin, "hactl"), "status") //nolint:gosec // the program under test
	cmd.Env = []string{"HACTL_CONFIG=" + filepath.Join(c.Dir, "hactl.yaml")}
	out, err := cmd.CombinedOutput()
	if err != nil {
		return "", fmt.Errorf("hactl status: %w: %s", err, out)
	}
	return string(out), nil
}

// freezeVoters stops all voters for a while, and returns the seconds from their return until all nodes serve again.
func (c *cluster) freezeVoters(ctx context.Context) (float64, error) {
	signal := func(sig syscall.Signal) (err error) {
		for _, h := range c.hosts {
			config, readErr := os.ReadFile(c.dir.Path(h.ip + "/hanode.yaml"))
			if err = errors.Join(err, readErr); !strings.Contains(string(config), "\nreplica: true") {
				err = errors.Join(err, h.nodes[0].Signal(sig))
			}
		}
		return err
	}
	if err := errors.Join(signal(syscall.SIGSTOP), retry.Sleep(ctx, c.Freeze), signal(syscall.SIGCONT)); err != nil {
		return 0, err
	}
	return c.awaitServing(ctx, time.Now())
}

// loadAverage is the machine's load average of the last minute, or empty.
func loadAverage() string {
	text, _ := os.ReadFile("/proc/loadavg") // other systems report none
	first, _, _ := strings.Cut(string(text), " ")
	return first
}
