// SPDX-License-Identifier: Apache-2.0

//go:build linux

// Package install is "hanode install": it puts a host's directory from "hactl init" in place, and
// starts, reloads or removes the host's nodes through systemd.
//
// An installation has three stages:
//
//  1. NewPlan reads the directory, and derives the files to write (plan.go, service.go). It refuses
//     another host's directory (checkHost), and invalid options (the caller's Validate).
//  2. Plan.Install refuses a running release that is too old (older_release.go) and other files
//     (checkConflicts), and checks the ports (ports.go). Then a copy of each unit runs
//     "hanode install-check" on the new files, in the service's sandbox (check.go). That command
//     calls CheckAccess (paths.go).
//  3. Apply writes the files and changes one unit at a time. If a node or its server fails, it
//     restores the last configuration that worked (apply.go). It runs in a transient unit, so that
//     a lost connection cannot leave a change half done.
//
// Drain and Resume take the host's servers out of service, and bring them back (drain.go).
//
// A manifest lists what was installed, which tells an operator's edits from ours (manifest.go).
// No model server can read the installed secrets (secrets.go).
package install

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"regexp"
	"syscall"

	"github.com/hastate/hastate/internal/base/build"
	"github.com/hastate/hastate/internal/base/fsutil"
	"github.com/hastate/hastate/internal/hanode/config"
)

// Where the packages have their files.
const (
	configDir      = config.Dir
	unitDir        = "/etc/systemd/system"
	shareDir       = "/usr/share/hastate"
	keepalivedPath = "/etc/keepalived/keepalived.conf"
	// manifestPath lists the installed files, so that a purge removes no others.
	manifestPath = configDir + "/.installed"
	// editedDir gets the files that were edited on the host, before --force replaces them.
	editedDir = "/var/backups/hanode"
)

// Force says which refusals to skip.
type Force struct {
	// Files replaces installed files that differ.
	Files bool
	// Restart stops a working server even if its check fails, or its group needs its version.
	Restart bool
}

// Install checks the plan against the host, and carries it out.
func (p *Plan) Install(ctx context.Context, force Force, stdout, stderr io.Writer) error {
	if err := refuseOlderRelease(ctx, append(installedServers(), HostUnit)); err != nil {
		return err
	}
	if HostUnit.installedOptions().NodeID == "" {
		_ = removeDrainMarks() // they are from an earlier use of the host, and usually there are none
	}
	if !force.Files {
		if err := p.checkConflicts(); err != nil {
			return notInstalled(ctx, err)
		}
	}
	err := inWorkDir(func(work string) error {
		next := p.change(ctx)
		next.Force = force.Restart
		if err := p.check(ctx, next.Order, work, stderr); err != nil {
			return notInstalled(ctx, err)
		}
		if err := p.saveEdits(stderr); err != nil {
			return notInstalled(ctx, err)
		}
		return applyDetached(ctx, next, work, stdout)
	})
	if err != nil {
		return err
	}

	started, logs := "hanode", "hanode"
	if len(p.nodes) > 1 {
		started = fmt.Sprintf("%d nodes", len(p.nodes))
		logs = "'hanode*'"
	}
	if _, ok := p.files[keepalivedPath]; ok {
		started += " and keepalived"
	}
	if fsutil.IsFile(drainedPath) {
		started = "no model server, because this host is drained"
	}
	fmt.Fprintf(stdout, "installed to %s, and started %s. Logs: journalctl -u %s\n", configDir, started, logs)
	fmt.Fprintf(stdout, "%s has private keys: remove this host's copy of it\n", p.dir)
	return nil
}

// Upgrade reloads the running nodes one at a time, including those that were set up by hand.
func Upgrade(ctx context.Context, force Force, stdout io.Writer) error {
	list, err := systemctl(ctx, "list-units", "--plain", "--no-legend", "--state=active,reloading",
		"hanode@*.service", HostUnit.service())
	if err != nil {
		return err
	}
	next := change{Units: map[Unit]unitState{}, Force: force.Restart}
	for _, m := range regexp.MustCompile(`(?m)^hanode@?(\S*)\.service `).FindAllStringSubmatch(list, -1) {
		unit := Unit(m[1])
		next.Units[unit] = unitState{Active: true, Enabled: unit.property(ctx, "UnitFileState") == "enabled"}
		next.Order = append(next.Order, unit)
	}
	if len(next.Order) == 0 {
		return errors.New("no node is running on this host")
	}
	if err := refuseOlderRelease(ctx, next.Order); err != nil {
		return err
	}
	secrets, err := readInstalledSecrets(ctx)
	if err != nil {
		return err
	}

	if err := secrets.pass(); err != nil {
		return err
	}
	err = inWorkDir(func(work string) error { return applyDetached(ctx, next, work, stdout) })
	if err != nil {
		return err
	}
	if err := secrets.hide(); err != nil {
		return err
	}
	fmt.Fprintln(stdout, "all running nodes of this host have version", build.Version())
	return nil
}

// Restart restarts a node, given as hanode or hanode@NAME, and waits for its model server.
func Restart(ctx context.Context, name string, force Force, stdout io.Writer) error {
	for _, unit := range append(installedServers(), HostUnit) {
		if unit.service() != name && unit.service() != name+".service" {
			continue
		}
		if err := refuseOlderRelease(ctx, []Unit{unit}); err != nil {
			return err
		}
		state := unitState{Active: true, Enabled: unit.property(ctx, "UnitFileState") == "enabled"}
		next := change{Units: map[Unit]unitState{unit: state}, Order: []Unit{unit}, Restart: true}
		next.Force = force.Restart
		return inWorkDir(func(work string) error { return applyDetached(ctx, next, work, stdout) })
	}
	return fmt.Errorf("%q is not an installed node: use hanode or hanode@NAME", name)
}

// inWorkDir calls fn with a private directory, which it removes afterward.
func inWorkDir(fn func(work string) error) error {
	// The service must be able to enter the directories that fn creates.
	umask := syscall.Umask(0o022)
	defer syscall.Umask(umask)

	work, err := os.MkdirTemp("/run", "hanode-install-")
	if err != nil {
		return err
	}
	defer func() { _ = os.RemoveAll(work) }()
	return fn(work)
}

// notInstalled tells the user that the host is as it was. After an interrupt, that is the cause.
func notInstalled(ctx context.Context, err error) error {
	return fmt.Errorf("%w\nnothing was installed", cmp.Or(context.Cause(ctx), err))
}
