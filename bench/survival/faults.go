// SPDX-License-Identifier: Apache-2.0

package survival

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strconv"
	"syscall"
	"time"

	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/testutil/chaos/control"
)

const (
	hangTime, slowDiskTime, quorumLossTime = 5 * time.Second, 8 * time.Second, 3 * time.Second
	// engineHangTime is below the clients' timeout, so that a setup that only waits shows a pause.
	engineHangTime = 30 * time.Second
	// diskLatency is longer than the default lease.
	diskLatency = 1500 * time.Millisecond

	proxyLost = "proxy-lost"
)

// Fault is one event that every setup goes through.
type Fault struct {
	Name, title  string
	inject       func(*deployment, context.Context) error
	needsControl bool
}

// Faults lists all faults, in the chart's order.
var Faults = []Fault{
	{"none", "No fault", func(*deployment, context.Context) error { return nil }, false},
	{"server-killed", "Server killed", (*deployment).killServer, false},
	{"engine-hung", "Engine hangs", (*deployment).hangEngine, false},
	{"host-hung", "Host hangs", (*deployment).hangHost, false},
	{proxyLost, "Proxy's host lost", func(d *deployment, ctx context.Context) error { return d.hang(ctx, d.front()) }, false},
	{"slow-disks", "Slow disks", (*deployment).slowDisks, true},
	{"quorum-lost", "Quorum lost", (*deployment).loseQuorum, true},
	{"upgrade", "Proxy upgrade", (*deployment).upgrade, false},
}

func (d *deployment) killServer(ctx context.Context) error {
	h, err := d.waitReady(ctx)
	if err != nil {
		return err
	}
	return d.restartServer(h)
}

func (d *deployment) restartServer(h *host) error {
	if d.nodes == nil { // restart it at once, as a service manager would
		return errors.Join(h.process.Kill(), d.boot(h))
	}
	pid, err := h.serverPid()
	if err != nil {
		return err
	}
	return syscall.Kill(pid, syscall.SIGKILL)
}

// hangEngine stops a server's engine, while its API and metrics still respond. Unless a node has
// replaced the server by the end, it is killed, as its own watchdog would.
func (d *deployment) hangEngine(ctx context.Context) error {
	h, err := d.waitReady(ctx)
	if err != nil {
		return err
	}
	pid, err := h.serverPid()
	if err != nil {
		return err
	}
	if d.o.VLLM == nil {
		err = syscall.Kill(pid, hangSignal)
	} else {
		for _, engine := range childrenByParent()[pid] {
			err = errors.Join(err, syscall.Kill(engine, syscall.SIGSTOP))
		}
	}
	if err = errors.Join(err, retry.Sleep(ctx, engineHangTime)); err != nil {
		return err
	}
	children := childrenByParent()
	if !descends(children, os.Getpid(), pid) {
		return nil
	}
	for _, engine := range children[pid] {
		_ = syscall.Kill(engine, syscall.SIGKILL) // a stopped engine would outlive its server, and it may be gone
	}
	if err := d.restartServer(h); !errors.Is(err, syscall.ESRCH) { // it may exit with its engine
		return err
	}
	return nil
}

func (d *deployment) hangHost(ctx context.Context) error {
	h, err := d.waitReady(ctx)
	if err != nil {
		return err
	}
	return d.hang(ctx, h)
}

// hang freezes a host and then resets it, as a hardware watchdog would.
func (d *deployment) hang(ctx context.Context, h *host) error {
	h.signalAll(syscall.SIGSTOP)
	if err := retry.Sleep(ctx, hangTime); err != nil {
		return err
	}
	h.signalAll(syscall.SIGKILL)
	return errors.Join(h.process.Kill(), d.boot(h))
}

// nodeFault is the JSON of an inject.State. Importing that package would link a whole node.
type nodeFault map[string]any

func (d *deployment) slowDisks(ctx context.Context) error {
	return d.impairNodes(ctx, slowDiskTime, func(*host) nodeFault { return nodeFault{"slow_log_ms": diskLatency.Milliseconds()} })
}

// loseQuorum cuts the cluster traffic between all nodes. Inference traffic passes, as it does for HAProxy.
func (d *deployment) loseQuorum(ctx context.Context) error {
	return d.impairNodes(ctx, quorumLossTime, func(from *host) nodeFault {
		links := map[string]any{}
		for _, to := range d.nodes {
			if to != from {
				links[to.ip] = map[string]bool{"cut": true}
			}
		}
		return nodeFault{"links": links}
	})
}

// impairNodes applies a fault to every node for a time. Setups without nodes are immune.
func (d *deployment) impairNodes(ctx context.Context, duration time.Duration, fault func(*host) nodeFault) (err error) {
	for _, h := range d.nodes {
		err = errors.Join(err, control.Send(ctx, d.file(h, ".sock"), fault(h)))
	}
	err = errors.Join(err, retry.Sleep(ctx, duration))
	for _, h := range d.nodes {
		err = errors.Join(err, control.Send(ctx, d.file(h, ".sock"), nodeFault{}))
	}
	return err
}

// upgrade replaces each process of HAProxy or hanode, as `systemctl reload` does. The routers have no
// reload, and are left alone: their users upgrade one of several replicas at a time.
func (d *deployment) upgrade(ctx context.Context) error {
	if d.name == haproxySetup {
		return d.front().process.Signal(syscall.SIGUSR2)
	}
	for _, h := range d.nodes {
		if out, err := exec.CommandContext(ctx, d.o.Hanode, "reload", strconv.Itoa(h.process.Pid())).CombinedOutput(); err != nil {
			return fmt.Errorf("hanode reload: %w: %s", err, out)
		}
		if _, err := d.waitReady(ctx); err != nil {
			return err
		}
	}
	return nil
}
