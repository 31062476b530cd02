// SPDX-License-Identifier: Apache-2.0

// Package system starts what is compared: clusters of three real processes on
// loopback, durable, each with the safe settings that its makers recommend for speed.
package system

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/hastate/hastate/internal/base/proc"
	"github.com/hastate/hastate/internal/hanode/launch"
)

const (
	// nodes of every cluster.
	nodes = 3
	// startTimeout bounds how long a cluster may take until it serves.
	startTimeout = time.Minute
	// opTimeout bounds one operation.
	opTimeout = 10 * time.Second
	// tick is between two looks at something that is waited for.
	tick = 100 * time.Millisecond
)

// System is something that can be measured.
type System interface {
	// Name stands in tables and flags.
	Name() string
	// Missing says what has to be installed for it to run here; empty: nothing.
	Missing() string
	// Start starts a new cluster whose data is in dir, and waits until it serves.
	Start(ctx context.Context, dir string) (*Cluster, error)
}

// Conn is a connection that many goroutines may use. Keys are numbers, each written in
// the form that a system takes.
type Conn interface {
	// Put returns when a majority has the value on its disk.
	Put(ctx context.Context, key int, value []byte) error
	// Get reads linearizably. A key that is not there is no error.
	Get(ctx context.Context, key int) error
	Close() error
}

// Watcher is a Conn that can also watch.
type Watcher interface {
	Conn
	// Watch calls told once when it has begun, and then for each change of a key that is
	// there, until ctx ends or it cannot go on.
	Watch(ctx context.Context, key int, told func()) error
}

// Finder is a Conn that can ask who the primary is.
type Finder interface {
	Conn
	// Primary asks the cluster, linearizably. It is an error if nobody serves.
	Primary(ctx context.Context) error
}

// Expirer is a Conn that can write what goes by itself.
type Expirer interface {
	Conn
	PutUntil(ctx context.Context, key int, value []byte, end time.Time) error
	// Expired reports whether nothing of that is left.
	Expired(ctx context.Context) (bool, error)
}

// Cluster is processes that run. Its owner calls Stop.
type Cluster struct {
	// Connect makes one more connection.
	Connect func(ctx context.Context) (Conn, error)
	// Snapshot reads a copy of the whole state from the leader, and throws it away; nil: it
	// has none.
	Snapshot func(ctx context.Context) error
	// NoReads says why Get is not to be measured; empty: it is.
	NoReads string
	// Profiles are where its processes can be profiled (/debug/pprof/), if they can.
	Profiles []string
	procs    launch.Processes
}

// Stop ends the processes and waits for them.
func (c *Cluster) Stop() error { return c.procs.Kill() }

// Restart kills all processes, starts them again on their data, and returns how long it
// took from there until use succeeds.
func (c *Cluster) Restart(ctx context.Context, use func(context.Context, Conn) error) (time.Duration, error) {
	if err := c.Stop(); err != nil {
		return 0, err
	}
	begun := time.Now()
	for _, p := range c.procs.All() {
		if err := c.run(p.Spec); err != nil {
			return 0, c.fail(err)
		}
	}
	err := c.await(ctx, func(ctx context.Context) error {
		conn, err := c.Connect(ctx)
		if err != nil {
			return err
		}
		return errors.Join(use(ctx, conn), conn.Close())
	})
	if err != nil {
		return 0, c.fail(err)
	}
	return time.Since(begun), nil
}

// MemoryMiB is what the process that takes most has resident.
func (c *Cluster) MemoryMiB() (float64, error) {
	most := 0.0
	for _, p := range c.procs.All() {
		n, err := ResidentMiB(p.Pid())
		if err != nil {
			return 0, fmt.Errorf("%s: %w", p.Spec.Name, err)
		}
		most = max(most, n)
	}
	return most, nil
}

// ResidentMiB reads VmRSS of proc(5) status.
func ResidentMiB(pid int) (float64, error) {
	text, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
	if err != nil {
		return 0, err
	}
	for line := range strings.Lines(string(text)) {
		if f := strings.Fields(line); len(f) == 3 && f[0] == "VmRSS:" {
			kib, err := strconv.ParseFloat(f[1], 64)
			return kib / 1024, err
		}
	}
	return 0, errors.New("a process without VmRSS: it has ended")
}

// run starts a process of the cluster.
func (c *Cluster) run(spec proc.Spec) error {
	_, err := c.procs.Start(spec)
	return err
}

// fail stops a cluster that did not come up, and says what its processes printed.
func (c *Cluster) fail(err error) error {
	return errors.Join(fmt.Errorf("%w%s", err, c.procs.Logs(launch.AllLines)), c.Stop())
}

// await tries until it succeeds, startTimeout has passed, or a process has ended. It begins anew every tick, whatever
// the attempts before it wait for: a client that has found nobody tries again later and later.
func (c *Cluster) await(ctx context.Context, try func(ctx context.Context) error) error {
	var attempts sync.WaitGroup
	defer attempts.Wait()
	ctx, cancel := context.WithTimeout(ctx, startTimeout)
	defer cancel()
	again := time.NewTicker(tick)
	defer again.Stop()
	results := make(chan error)
	last := errors.New("no attempt has ended")
	for {
		attempts.Go(func() {
			short, done := context.WithTimeout(ctx, time.Second)
			defer done()
			select {
			case results <- try(short):
			case <-ctx.Done():
			}
		})
		for waiting := true; waiting; {
			select {
			case err := <-results:
				if err == nil {
					return nil
				}
				last = err
			case <-again.C:
				waiting = false
			case <-ctx.Done():
				return fmt.Errorf("it does not serve: %w (last: %w)", context.Cause(ctx), last)
			}
		}
		if err := c.procs.CheckRunning(); err != nil {
			return err
		}
	}
}

// ready waits until a first write is answered. A cluster that does not come up is stopped.
func (c *Cluster) ready(ctx context.Context) (*Cluster, error) {
	err := c.await(ctx, func(ctx context.Context) error {
		conn, err := c.Connect(ctx)
		if err != nil {
			return err
		}
		return errors.Join(conn.Put(ctx, 0, []byte("first")), conn.Close())
	})
	if err != nil {
		return nil, c.fail(err)
	}
	return c, nil
}

// CPU is the processor time that all processes of the cluster have used.
func (c *Cluster) CPU() (time.Duration, error) {
	all := time.Duration(0)
	for _, p := range c.procs.All() {
		used, err := CPUOf(p.Pid())
		if err != nil {
			return 0, fmt.Errorf("%s: %w", p.Spec.Name, err)
		}
		all += used
	}
	return all, nil
}

// clockTick is the unit of /proc/PID/stat: USER_HZ, 100 on every Linux of Go.
const clockTick = time.Second / 100

// CPUOf reads user and system time, fields 14 and 15 of proc(5) stat. The name of the
// program, in parentheses, may hold anything.
func CPUOf(pid int) (time.Duration, error) {
	b, err := os.ReadFile(filepath.Join("/proc", strconv.Itoa(pid), "stat"))
	if err != nil {
		return 0, err
	}
	return parseCPU(string(b))
}

func parseCPU(stat string) (time.Duration, error) {
	after := strings.LastIndexByte(stat, ')')
	fields := strings.Fields(stat[after+1:])
	if after < 0 || len(fields) < 13 {
		return 0, fmt.Errorf("%q is no process status", stat)
	}
	ticks := int64(0)
	for _, f := range fields[11:13] {
		n, err := strconv.ParseInt(f, 10, 64)
		if err != nil {
			return 0, fmt.Errorf("%q is no process status: %w", stat, err)
		}
		ticks += n
	}
	return time.Duration(ticks) * clockTick, nil
}
