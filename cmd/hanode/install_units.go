// SPDX-License-Identifier: Apache-2.0

//go:build linux

package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/hastate/hastate/internal/base/build"
	"github.com/hastate/hastate/internal/base/input"
	"github.com/hastate/hastate/internal/cluster/provision"
)

// nodeUnit is the name of a model server, whose node is an instance of hanode@.service.
type nodeUnit string

// hostUnit is the host's own node, hanode.service.
const hostUnit nodeUnit = ""

var serverName = regexp.MustCompile(`^\w[\w.-]*$`)

func (u nodeUnit) service() string {
	if u == hostUnit {
		return "hanode.service"
	}
	return "hanode@" + string(u) + ".service"
}

// editName is the argument of "systemctl edit" that covers all units of this kind.
func (u nodeUnit) editName() string {
	return strings.TrimSuffix(u.service(), string(u)+".service")
}

func (u nodeUnit) configDir() string  { return filepath.Join(configDir, string(u)) }
func (u nodeUnit) configFile() string { return filepath.Join(u.configDir(), provision.ConfigFile) }
func (u nodeUnit) dropInDir() string  { return filepath.Join(unitDir, u.service()+".d") }

func (u nodeUnit) property(ctx context.Context, name string) string {
	return serviceProperty(ctx, u.service(), name)
}

// installedOptions are empty if the unit is not installed.
func (u nodeUnit) installedOptions() (o options) {
	_ = readFile(u.configFile(), &o)
	o.findFilesIn(u.configDir())
	return o
}

// explain says which server an error is about.
func (u nodeUnit) explain(err error) error {
	if err == nil || u == hostUnit {
		return err
	}
	return fmt.Errorf("%s: %w", u, err)
}

// readServerList returns the servers of a host's directory.
func readServerList(dir string) (units []nodeUnit, err error) {
	path := filepath.Join(dir, provision.ServersFile)
	list := provision.ServerList{}
	data, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) && len(installedServers()) > 0 {
		return nil, fmt.Errorf(
			"this host runs model servers in hanode@ units, but %s has no %s: copy the host's current directory",
			dir, provision.ServersFile,
		)
	}
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err == nil {
		err = input.DecodeYAML(data, &list)
	}
	if list.Version != provision.ServerListVersion && (err == nil || list.Version != 0) {
		err = fmt.Errorf("it has version %d, and this hanode reads %d: upgrade the hastate package",
			list.Version, provision.ServerListVersion)
	}
	for _, name := range list.Servers {
		if err == nil && (!serverName.MatchString(name) || slices.Contains(units, nodeUnit(name))) {
			err = fmt.Errorf("%q is not the name of a subdirectory, or is listed twice", name)
		}
		units = append(units, nodeUnit(name))
	}
	if err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	return units, nil
}

// installedPaths returns the files that installations have written.
func installedPaths() (paths []string) {
	text, _ := os.ReadFile(manifestPath) // there is none at first
	for line := range strings.Lines(string(text)) {
		_, path, _ := strings.Cut(strings.TrimSuffix(line, "\n"), "  ")
		paths = append(paths, path)
	}
	return paths
}

// installedServers leaves out the units that the operator has set up by hand.
func installedServers() (units []nodeUnit) {
	for _, path := range installedPaths() {
		if unit := nodeUnit(filepath.Base(filepath.Dir(path))); path == unit.configFile() && isFile(path) {
			units = append(units, unit)
		}
	}
	return units
}

// removed returns the installed servers that are not in the installation.
func (h *hostInstallation) removed() []nodeUnit {
	return slices.DeleteFunc(installedServers(), func(unit nodeUnit) bool {
		return slices.ContainsFunc(h.nodes, func(in *installation) bool { return in.unit == unit })
	})
}

// change orders the work. Removed servers stop first, which frees their GPUs. New ones start before
// the other nodes get routes to them. Servers that run as they should are left alone.
func (h *hostInstallation) change(ctx context.Context) change {
	next := change{hostState: hostState{Files: map[string]*hostFile{}, Units: map[nodeUnit]unitState{}}}
	changed := map[string]bool{}
	for path, data := range h.files {
		old, err := os.ReadFile(path)
		next.Files[path], changed[filepath.Dir(path)] = installedFile(path, data), changed[filepath.Dir(path)] ||
			err != nil ||
			!bytes.Equal(old, data)
	}
	var first, starting, reloading, last []nodeUnit
	for _, in := range h.nodes {
		next.Units[in.unit] = unitState{Active: true, Enabled: true}
		if len(in.options.Child.Command) == 0 {
			next.Watching = append(next.Watching, in.unit)
		}
		status, err := in.unit.status(ctx)
		switch {
		case in.unit == hostUnit &&
			(err != nil || len(hostUnit.installedOptions().Child.Command) > 0 && len(in.options.Child.Command) == 0):
			first = append(first, in.unit)
		case in.unit == hostUnit:
			last = append(last, in.unit)
		case err != nil:
			starting = append(starting, in.unit)
		case changed[in.unit.configDir()], changed[in.unit.dropInDir()], status.Version != build.Version(),
			isFile(rollbackFile):
			reloading = append(reloading, in.unit)
		}
	}
	next.Order = slices.Concat(h.removed(), first, starting, reloading, last)
	return next
}

// upgradeHost reloads the running nodes, including those that were set up by hand.
func upgradeHost(ctx context.Context, work string, stdout io.Writer) error {
	list, err := systemctl(
		ctx,
		"list-units",
		"--plain",
		"--no-legend",
		"--state=active,reloading",
		"hanode@*.service",
		hostUnit.service(),
	)
	next := change{hostState: hostState{Units: map[nodeUnit]unitState{}}}
	for _, m := range regexp.MustCompile(`(?m)^hanode@?(\S*)\.service `).FindAllStringSubmatch(list, -1) {
		unit := nodeUnit(m[1])
		next.Units[unit] = unitState{Active: true, Enabled: unit.property(ctx, "UnitFileState") == "enabled"}
		next.Order = append(next.Order, unit)
	}
	if err == nil && len(next.Order) == 0 {
		err = errors.New("no node is running on this host")
	}
	if err == nil {
		err = applyDetached(ctx, next, work, stdout)
	}
	if err == nil {
		fmt.Fprintln(stdout, "all running nodes of this host have version", build.Version())
	}
	return err
}
