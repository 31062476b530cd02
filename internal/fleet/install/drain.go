// SPDX-License-Identifier: Apache-2.0

//go:build linux

package install

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/hastate/hastate/internal/base/fsutil"
	"github.com/hastate/hastate/internal/hanode/config"
	"github.com/hastate/hastate/internal/reload"
	"github.com/hastate/hastate/internal/reload/reloader"
)

const (
	// drainedPath has a drainRecord. No hanode@ unit starts while it exists.
	drainedPath = configDir + "/.drained"
	// drainedNodePath keeps hanode.service stopped too, if that has a model server.
	drainedNodePath = configDir + "/.drained-node"

	// A server is slow if its canary takes slowFactor times as long as before, and slowMargin longer.
	slowFactor, slowMargin = 3, 50 * time.Millisecond
	// stepTimeout limits a node's response to a step, apart from the wait of a drain.
	stepTimeout = 2 * time.Minute
	// drainRound is the time between two lines of progress.
	drainRound = 10 * time.Second
)

// drainRecord is what a resume needs to know about the time before the drain.
type drainRecord struct {
	// Speeds is by the name of the server, or "" for that of the host's own node.
	Speeds map[Unit]speed `json:"speeds"`
}

type speed struct {
	CanaryMicros int64 `json:"canary_us"`
	// Server identifies the command, variables and version with which that was measured.
	Server string `json:"server"`
}

// former returns the canary's time before the drain, or 0 if that is unknown or was another server's.
func (s speed) former(server string) time.Duration {
	if s.Server != server {
		return 0
	}
	return time.Duration(s.CanaryMicros) * time.Microsecond
}

func isSlow(now, former time.Duration) bool {
	return former > 0 && now > max(slowFactor*former, former+slowMargin)
}

func (u Unit) drained() bool {
	if u == HostUnit {
		return fsutil.IsFile(drainedNodePath)
	}
	return fsutil.IsFile(drainedPath)
}

// serverDigest is speed.Server for the installed files.
func (u Unit) serverDigest() string {
	o := u.installedOptions()
	variables, _ := os.ReadFile(filepath.Join(u.configDir(), config.EnvFile)) // most servers have none
	version := ""
	if len(o.Instances) > 0 {
		version = o.Instances[0].Version
	}
	return fmt.Sprintf("%x", sha256.Sum256(fmt.Appendf(nil, "%q %q %q", o.Child.Command, variables, version)))
}

// maintain asks a running node for a step.
func (u Unit) maintain(ctx context.Context, step reloader.Maintenance) (res reloader.Response, err error) {
	pid, _ := strconv.Atoi(u.property(ctx, "MainPID")) // no process has the PID 0
	ctx, cancel := context.WithTimeout(ctx, stepTimeout+step.Drain)
	defer cancel()
	err = reload.Call(ctx, pid, reloader.Request{Maintenance: &step}, &res)
	return res, err
}

// guardRestart returns the node's objection to a restart with the installed files. One that does not
// respond has none.
func (u Unit) guardRestart(ctx context.Context) error {
	step := reloader.Maintenance{Guard: true, NextVersion: reloader.FixedVersion(u.installedOptions())}
	if res, _ := u.maintain(ctx, step); res.Error != "" {
		return errors.New(res.Error)
	}
	return nil
}

// serverUnits returns the installed nodes that have a model server.
func serverUnits() []Unit {
	units := installedServers()
	if len(HostUnit.installedOptions().Instances) > 0 {
		units = append(units, HostUnit)
	}
	return units
}

func markDrained(record drainRecord, units []Unit) error {
	if slices.Contains(units, HostUnit) {
		if err := fsutil.WriteFile(drainedNodePath, nil); err != nil {
			return err
		}
	}
	return writeJSON(drainedPath, record)
}

func removeDrainMarks() error {
	return errors.Join(os.RemoveAll(drainedNodePath), os.RemoveAll(drainedPath))
}

// readDrainRecord returns an empty record if there is none, or if it is damaged.
func readDrainRecord() drainRecord {
	record := drainRecord{}
	if readJSON(drainedPath, &record) != nil || record.Speeds == nil {
		record.Speeds = map[Unit]speed{}
	}
	return record
}

// forEach calls do for all units at once.
func forEach(units []Unit, do func(Unit) error) error {
	errs := make([]error, len(units))
	var running sync.WaitGroup
	for i, unit := range units {
		running.Go(func() { errs[i] = unit.explain(do(unit)) })
	}
	running.Wait()
	return errors.Join(errs...)
}

// Drain stops the host's model servers once their requests and jobs have ended, or after the timeout.
// They stay stopped until Resume. It may be repeated.
func Drain(ctx context.Context, timeout time.Duration, stdout io.Writer) error {
	a := applier{out: stdout}
	units := serverUnits()
	record := readDrainRecord()
	if err := markDrained(record, units); err != nil {
		return err
	}

	deadline := time.Now().Add(timeout)
	var recording sync.Mutex
	err := forEach(units, func(unit Unit) error {
		a.awaitIdle(ctx, unit, deadline)
		res, _ := unit.maintain(ctx, reloader.Maintenance{TimeCanary: true}) // a stopped server has no speed
		recording.Lock()
		defer recording.Unlock()
		// An interrupted resume may have left a slow server running.
		if server := unit.serverDigest(); res.Canary > 0 && record.Speeds[unit].former(server) == 0 {
			record.Speeds[unit] = speed{CanaryMicros: res.Canary.Microseconds(), Server: server}
		}
		return ctx.Err()
	})
	if err != nil {
		return err
	}
	if err := markDrained(record, units); err != nil {
		return err
	}
	return forEach(units, func(unit Unit) error { return a.stopServer(ctx, unit) })
}

// awaitIdle drains a node's server until it has no work, or until the deadline.
func (a applier) awaitIdle(ctx context.Context, unit Unit, deadline time.Time) {
	for {
		round := max(time.Millisecond, min(drainRound, time.Until(deadline)))
		res, err := unit.maintain(ctx, reloader.Maintenance{Drain: round})
		if err != nil || res.Busy == "" {
			return // a node that does not respond has nothing to wait for
		}
		left := time.Until(deadline)
		if left <= 0 {
			fmt.Fprintf(a.out, "warning: the timeout has passed, so %s stops although %s\n", unit.service(), res.Busy)
			return
		}
		fmt.Fprintf(a.out, "%s: waiting up to %v: %s\n", unit.service(), left.Round(time.Second), res.Busy)
	}
}

// stopServer returns when no process of the unit is left.
func (a applier) stopServer(ctx context.Context, unit Unit) error {
	group := unit.property(ctx, "ControlGroup")
	fmt.Fprintln(a.out, "stopping", unit.service())
	if _, err := systemctl(context.WithoutCancel(ctx), "stop", unit.service()); err != nil {
		return err
	}
	if len(unit.installedOptions().Child.Command) == 0 {
		fmt.Fprintf(a.out, "warning: %s does not start its model server, so that keeps running\n", unit.service())
	}
	if group == "" {
		return nil
	}
	left, err := os.ReadFile(filepath.Join("/sys/fs/cgroup", group, "cgroup.procs"))
	if len(left) > 0 && !errors.Is(err, fs.ErrNotExist) {
		return errors.New("some of its processes cannot be killed, and may keep their GPUs: reboot the host")
	}
	return nil
}

// Resume starts the host's model servers, and returns when they work at their former speed. Otherwise
// the host stays drained, unless force is set.
func Resume(ctx context.Context, timeout time.Duration, force bool, stdout io.Writer) error {
	a := applier{out: stdout}
	units := serverUnits()
	record := readDrainRecord()
	wasDrained := fsutil.IsFile(drainedPath)
	// Until the servers have passed, a repeated resume needs the speeds too.
	const pendingPath = drainedPath + "-resuming"
	if wasDrained {
		if err := os.Rename(drainedPath, pendingPath); err != nil {
			return err
		}
	} else {
		wasDrained = readJSON(pendingPath, &record) == nil
	}
	if err := removeDrainMarks(); err != nil {
		return err
	}

	starting, cancel := context.WithTimeoutCause(ctx, timeout, fmt.Errorf("it is not ready after %v", timeout))
	defer cancel()
	err := forEach(units, func(unit Unit) error {
		err := a.resumeServer(starting, unit, record.Speeds[unit].former(unit.serverDigest()))
		if err != nil {
			return cmp.Or(context.Cause(starting), err)
		}
		return nil
	})
	switch {
	case ctx.Err() != nil:
		return err
	case err != nil && force:
		fmt.Fprintln(stdout, "warning:", err)
		err = nil
	case err != nil && wasDrained:
		err = errors.Join(err, markDrained(record, units), Drain(ctx, time.Minute, stdout))
	}
	return errors.Join(err, os.RemoveAll(pendingPath))
}

// resumeServer starts a node, and checks its server. former is 0 if its speed is not known.
func (a applier) resumeServer(ctx context.Context, unit Unit, former time.Duration) error {
	began := time.Now()
	fmt.Fprintln(a.out, "starting", unit.service())
	if _, err := systemctl(ctx, "start", unit.service()); err != nil {
		return fmt.Errorf("it does not start:%s", unit.journalSince(ctx, began))
	}
	_, _ = unit.maintain(ctx, reloader.Maintenance{Undrain: true}) // for a drain that was interrupted
	if res, _ := unit.maintain(ctx, reloader.Maintenance{Check: true}); res.Error != "" {
		return errors.New(res.Error)
	}
	if err := a.await(ctx, unit, true); err != nil || former == 0 {
		return err
	}
	if status, _ := unit.status(ctx); status.Server != nil && status.Server.Blocked != "" {
		return nil
	}

	res, err := unit.maintain(ctx, reloader.Maintenance{TimeCanary: true})
	if err == nil && (res.Canary == 0 || isSlow(res.Canary, former)) {
		// Clients' requests may have slowed the canary down. The former one ran alone.
		_, _ = unit.maintain(ctx, reloader.Maintenance{Drain: drainRound})
		res, err = unit.maintain(ctx, reloader.Maintenance{TimeCanary: true})
		_, _ = unit.maintain(context.WithoutCancel(ctx), reloader.Maintenance{Undrain: true})
	}
	const shown = 100 * time.Microsecond
	switch {
	case err != nil:
		return err
	case res.Canary == 0:
		return errors.New("its model server fails the canary that it passed before the drain")
	case isSlow(res.Canary, former):
		return fmt.Errorf("its model server takes %v for a canary, and took %v before the drain: "+
			"check that it uses its GPUs", res.Canary.Round(shown), former.Round(shown))
	}
	fmt.Fprintf(a.out, "%s: a canary takes %v, and took %v before the drain\n",
		unit.service(), res.Canary.Round(shown), former.Round(shown))
	return nil
}
