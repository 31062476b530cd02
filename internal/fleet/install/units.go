// SPDX-License-Identifier: Apache-2.0

//go:build linux

package install

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/hastate/hastate/internal/base/build"
	"github.com/hastate/hastate/internal/base/fsutil"
	"github.com/hastate/hastate/internal/base/input"
	"github.com/hastate/hastate/internal/fleet/provision"
	"github.com/hastate/hastate/internal/hanode/config"
)

// Unit is the name of a model server, whose node is an instance of hanode@.service.
type Unit string

// HostUnit is the host's own node, hanode.service.
const HostUnit Unit = ""

var serverName = regexp.MustCompile(`^\w[\w.-]*$`)

func (u Unit) service() string {
	if u == HostUnit {
		return "hanode.service"
	}
	return "hanode@" + string(u) + ".service"
}

// editName is the argument of "systemctl edit" that covers all units of this kind.
func (u Unit) editName() string {
	return strings.TrimSuffix(u.service(), string(u)+".service")
}

func (u Unit) configDir() string  { return filepath.Join(configDir, string(u)) }
func (u Unit) configFile() string { return filepath.Join(u.configDir(), provision.ConfigFile) }
func (u Unit) dropInDir() string  { return filepath.Join(unitDir, u.service()+".d") }

func (u Unit) property(ctx context.Context, name string) string {
	return serviceProperty(ctx, u.service(), name)
}

// installedOptions are empty if the unit is not installed.
func (u Unit) installedOptions() (o config.Options) {
	_ = config.ReadFile(u.configFile(), &o)
	o.FindFilesIn(u.configDir())
	return o
}

// explain says which server an error is about.
func (u Unit) explain(err error) error {
	if err == nil || u == HostUnit {
		return err
	}
	return fmt.Errorf("%s: %w", u, err)
}

// ReadServerList returns the servers of a host's directory.
func ReadServerList(dir string) (units []Unit, err error) {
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
		if err == nil && (!serverName.MatchString(name) || slices.Contains(units, Unit(name))) {
			err = fmt.Errorf("%q is not the name of a subdirectory, or is listed twice", name)
		}
		units = append(units, Unit(name))
	}
	if err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	return units, nil
}

// installedServers leaves out the units that the operator has set up by hand.
func installedServers() (units []Unit) {
	for _, path := range installedPaths() {
		if unit := Unit(filepath.Base(filepath.Dir(path))); path == unit.configFile() && fsutil.IsFile(path) {
			units = append(units, unit)
		}
	}
	return units
}

// removed returns the installed servers that are not in the installation.
func (p *Plan) removed() []Unit {
	return slices.DeleteFunc(installedServers(), func(unit Unit) bool {
		return slices.ContainsFunc(p.nodes, func(in *installation) bool { return in.unit == unit })
	})
}

// change orders the work. Removed servers stop first, which frees their GPUs. New ones start before
// the other nodes get routes to them. Servers that run as they should are left alone.
func (p *Plan) change(ctx context.Context) change {
	next := change{Files: map[string]*hostFile{}, Units: map[Unit]unitState{}}
	changed := map[string]bool{}
	for path, data := range p.files {
		old, err := os.ReadFile(path)
		if err != nil || !bytes.Equal(old, data) {
			changed[filepath.Dir(path)] = true
		}
		next.Files[path] = p.secret.file(path, data)
	}
	var first, starting, reloading, last []Unit
	for _, in := range p.nodes {
		next.Units[in.unit] = unitState{Active: true, Enabled: true}
		if len(in.options.Child.Command) == 0 {
			next.Watching = append(next.Watching, in.unit)
		}
		status, err := in.unit.status(ctx)
		switch {
		case in.unit == HostUnit &&
			(err != nil || len(HostUnit.installedOptions().Child.Command) > 0 && len(in.options.Child.Command) == 0):
			first = append(first, in.unit)
		case in.unit == HostUnit:
			last = append(last, in.unit)
		case err != nil:
			starting = append(starting, in.unit)
		case changed[in.unit.configDir()], changed[in.unit.dropInDir()], status.Version != build.Version(),
			fsutil.IsFile(rollbackFile):
			reloading = append(reloading, in.unit)
		}
	}
	next.Order = slices.Concat(p.removed(), first, starting, reloading, last)
	return next
}
