// SPDX-License-Identifier: Apache-2.0

//go:build linux

package install

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"

	"github.com/spf13/pflag"

	"github.com/hastate/hastate/internal/base/fsutil"
	"github.com/hastate/hastate/internal/fleet/provision"
	"github.com/hastate/hastate/internal/hanode/config"
	"github.com/hastate/hastate/internal/status/revision"
)

// Validate checks options as "hanode config check" does, and writes its warnings to stderr.
type Validate func(ctx context.Context, o config.Options, stderr io.Writer) error

// Plan is what "hanode install" changes on the host.
type Plan struct {
	// dir is the host's directory from "hactl init".
	dir string
	// files are contents by destination. A nil one is removed.
	files map[string][]byte
	// nodes begin with the host's own.
	nodes []*installation
	// secret is how the secret ones are protected.
	secret secrets
}

// installation is one node of a Plan, whose files it shares.
type installation struct {
	unit    Unit
	files   map[string][]byte
	options config.Options
	// variables are those of node.env.
	variables map[string]string
	// writable is the result of writablePaths.
	writable []string
	advice   advice
}

func (in *installation) variable(name string) string { return in.variables[name] }

// NewPlan reads and validates a host's directory. It changes nothing.
func NewPlan(ctx context.Context, dir string, validate Validate, stderr io.Writer) (*Plan, error) {
	plan := &Plan{dir: dir, files: map[string][]byte{}}
	if err := plan.read(ctx, validate, stderr); err != nil {
		return nil, notInstalled(ctx, err)
	}
	return plan, nil
}

func (p *Plan) read(ctx context.Context, validate Validate, stderr io.Writer) error {
	if fsutil.IsFile(filepath.Join(p.dir, "ca.key")) {
		return fmt.Errorf(
			"%s has the CA key, which must stay off the hosts: copy and install only this host's subdirectory",
			p.dir,
		)
	}
	servers, err := ReadServerList(p.dir)
	if err != nil {
		return err
	}
	for _, unit := range append([]Unit{HostUnit}, servers...) {
		in := &installation{unit: unit, files: p.files, advice: adviceFor(p.dir)}
		from := filepath.Join(p.dir, string(unit))
		if err := in.readOptions(ctx, from, validate, stderr); err != nil {
			return unit.explain(err)
		}
		if err := cmp.Or(in.readFiles(from), in.addDropIns(stderr)); err != nil {
			return unit.explain(err)
		}
		p.nodes = append(p.nodes, in)
	}
	p.secret, err = hideSecrets(p.files, append(servers, HostUnit))
	if err != nil {
		return err
	}
	warnOfOlderRevision(revision.Parse(p.nodes[0].options.FleetRevision), stderr)
	installed, _ := os.ReadFile(manifestPath) // there is none at first
	p.files[manifestPath] = manifest(string(installed), p.files)
	return nil
}

// readOptions reads the configuration as the service will, and validates it as root.
func (in *installation) readOptions(ctx context.Context, dir string, validate Validate, stderr io.Writer) (err error) {
	path := filepath.Join(dir, config.EnvFile)
	if installed := filepath.Join(in.unit.configDir(), config.EnvFile); !fsutil.IsFile(path) &&
		fsutil.IsFile(installed) {
		fmt.Fprintf(stderr, "hanode: warning: %s has no %s, so %s stays in effect\n", dir, config.EnvFile, installed)
		path = installed
	}
	in.variables, err = config.ReadEnvFile(path, stderr)
	if err != nil {
		return err
	}
	lookup := func(name string) (string, bool) {
		value, ok := in.variables[name]
		return value, ok
	}
	o, err := config.Load(filepath.Join(dir, provision.ConfigFile), lookup, &pflag.FlagSet{})
	if err != nil {
		return err
	}
	in.options = o.Normalized()
	in.writable = writablePaths(in.options, in.variable)
	if err := in.checkHost(); err != nil {
		return err
	}
	defer config.SetEnv(in.variables)()
	o = in.options
	o.Child.Log = ""                              // its directory may not exist yet
	return o.Advise(validate(ctx, o, io.Discard)) // checkInSandbox prints the warnings
}

func warnOfOlderRevision(next revision.Revision, stderr io.Writer) {
	data, _ := os.ReadFile(filepath.Join(configDir, revision.File)) // there is none at first
	if now := revision.Parse(data); next.Number > 0 && next.Number <= now.Number && next.Own() != now.Own() {
		fmt.Fprintf(stderr, "hanode: warning: this host has revision %d, and the directory has another, %d: "+
			"it may undo someone's changes\n",
			now.Number, next.Number)
	}
}

// readFiles adds the files of the node's directory.
func (in *installation) readFiles(dir string) error {
	entries, err := os.ReadDir(dir)
	if err != nil {
		return err
	}
	for _, entry := range entries {
		if strings.HasPrefix(entry.Name(), ".") ||
			fsutil.IsFile(filepath.Join(dir, entry.Name(), provision.ConfigFile)) {
			continue
		}
		to := filepath.Join(in.unit.configDir(), entry.Name())
		data, err := os.ReadFile(filepath.Join(dir, entry.Name()))
		if err == nil && entry.Name() == provision.KeepalivedFile {
			to = keepalivedPath
			data, err = completeKeepalived(data)
		}
		if err != nil {
			return err
		}
		in.files[to] = append([]byte{}, data...)
	}
	return nil
}

var interfacePlaceholder = regexp.MustCompile(`INTERFACE_FOR_(\S+)`)

// completeKeepalived fills in the interface whose subnet has the virtual address.
func completeKeepalived(text []byte) ([]byte, error) {
	for _, program := range []string{"keepalived", "curl"} {
		if _, err := exec.LookPath(program); err != nil {
			return nil, fmt.Errorf("the virtual address needs %s: install that package first", program)
		}
	}
	m := interfacePlaceholder.FindSubmatch(text)
	if m == nil {
		return text, nil
	}
	interfaces, err := net.Interfaces()
	if err != nil {
		return nil, err
	}
	for _, iface := range interfaces {
		addrs, _ := iface.Addrs() // an interface may have just been removed
		for _, addr := range addrs {
			if subnet, ok := addr.(*net.IPNet); ok && subnet.Contains(net.ParseIP(string(m[1]))) {
				return bytes.ReplaceAll(text, m[0], []byte(iface.Name)), nil
			}
		}
	}
	return nil, fmt.Errorf(
		"the virtual address %s is in none of this host's subnets: if it is right, set vip_interface in %s",
		m[1], provision.FleetFile,
	)
}
