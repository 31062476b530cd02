// SPDX-License-Identifier: Apache-2.0

//go:build linux

package main

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/hastate/hastate/internal/base/fsutil"
	"github.com/hastate/hastate/internal/cluster/provision"
	"github.com/hastate/hastate/internal/cluster/revision"
)

// Where the packages have their files.
const (
	configDir      = "/etc/hanode"
	unitDir        = "/etc/systemd/system"
	shareDir       = "/usr/share/hastate"
	keepalivedPath = "/etc/keepalived/keepalived.conf"
	// manifestPath lists the installed files, so that a purge removes no others.
	manifestPath = configDir + "/.installed"
	// editedDir gets the files that were edited on the host, before --force replaces them.
	editedDir = "/var/backups/hanode"
)

func newInstallCommand() *cobra.Command {
	var force, upgrade, remove bool
	cmd := &cobra.Command{
		Use:   "install DIR | --upgrade | --remove",
		Short: "Install a host's directory from 'hactl init', and start its nodes",
		Long: `Check DIR as the service's user and in its sandbox, and copy its files to /etc/hanode. Then start
or reload the host's nodes, one at a time: hanode.service, and a hanode@NAME.service for each
model server in DIR. The nodes of servers that are no longer in DIR stop and leave the cluster.
It needs root and the hastate package.

It returns when the model servers are up, however long that takes. If a server exits instead,
it prints the server's last lines, restores the previous configuration, and exits with 1.
After Ctrl-C, all that continues in hanode-install.service.

A node gets access to GPUs, to the backup directory, and to the cache directories that its
node.env names. If DIR has a keepalived.conf, keepalived is configured and started too.`,
		Args: func(_ *cobra.Command, args []string) error {
			switch {
			case upgrade && remove, (upgrade || remove) && len(args) > 0:
				return usageError{errors.New("install takes only one of a directory, --upgrade and --remove")}
			case !upgrade && !remove && (len(args) != 1 || args[0] == ""):
				return usageError{fmt.Errorf("install takes one directory, got %q", args)}
			}
			return nil
		},
		RunE: func(cmd *cobra.Command, args []string) error {
			if os.Geteuid() != 0 {
				return errors.New("install needs root: run it with sudo")
			}
			if remove {
				return applier{out: cmd.OutOrStdout()}.removeHost(cmd.Context(), force)
			}
			defer syscall.Umask(syscall.Umask(0o022)) // the service must be able to enter new directories
			work, err := os.MkdirTemp("/run", "hanode-install-")
			if err != nil {
				return err
			}
			defer func() { _ = os.RemoveAll(work) }()
			if upgrade {
				return upgradeHost(cmd.Context(), work, cmd.OutOrStdout())
			}
			return install(cmd.Context(), args[0], work, force, cmd.OutOrStdout(), cmd.ErrOrStderr())
		},
	}
	cmd.Flags().BoolVar(&force, "force", false,
		"replace installed files that differ; with --remove, accept that one more failure loses the quorum")
	cmd.Flags().BoolVar(&upgrade, "upgrade", false,
		"reload the host's running nodes one at a time, to switch them to the installed binary")
	cmd.Flags().BoolVar(&remove, "remove", false, "stop the host's nodes, and remove them from the cluster")
	return cmd
}

func install(ctx context.Context, dir, work string, force bool, stdout, stderr io.Writer) error {
	h, err := planInstall(ctx, dir, stderr)
	if err == nil && !force {
		err = h.checkConflicts()
	}
	var next change
	if err == nil {
		next = h.change(ctx)
		err = h.check(ctx, next.Order, work, stderr)
	}
	if err == nil {
		err = h.saveEdits(stderr)
	}
	if err != nil {
		return fmt.Errorf("%w\nnothing was installed", cmp.Or(context.Cause(ctx), err))
	}
	if err := applyDetached(ctx, next, work, stdout); err != nil {
		return err
	}
	started, logs := "hanode", "hanode"
	if len(h.nodes) > 1 {
		started = fmt.Sprintf("%d nodes", len(h.nodes))
		logs = "'hanode*'"
	}
	if _, ok := h.files[keepalivedPath]; ok {
		started += " and keepalived"
	}
	fmt.Fprintf(
		stdout,
		"installed to %s, and started %s. Logs: journalctl -u %s\n%s has private keys: remove this host's copy of it\n",
		configDir, started, logs, dir,
	)
	return nil
}

// hostInstallation is what "hanode install" changes on the host.
type hostInstallation struct {
	// files are contents by destination. A nil one is removed.
	files map[string][]byte
	// nodes begin with the host's own.
	nodes []*installation
}

// installation is one node of a hostInstallation, whose files it shares.
type installation struct {
	unit    nodeUnit
	files   map[string][]byte
	options options
	// variables are those of node.env, and writable the result of writablePaths.
	variables map[string]string
	writable  []string
}

func (in *installation) variable(name string) string { return in.variables[name] }

// check finds what would keep the nodes from running on this host.
func (h *hostInstallation) check(ctx context.Context, units []nodeUnit, work string, stderr io.Writer) (err error) {
	for _, in := range h.nodes {
		if !slices.Contains(units, in.unit) {
			continue
		}
		installed := in.unit.installedOptions()
		if err := checkTarget(in.options, installed, stderr); err != nil {
			return in.unit.explain(err)
		}
		if err := in.checkNeighbors(ctx, installed, stderr); err != nil {
			return in.unit.explain(err)
		}
	}
	for _, in := range h.nodes {
		if !slices.Contains(units, in.unit) {
			continue
		}
		var undo func()
		if undo, err = in.createDirectories(ctx, stderr); err == nil {
			err = in.checkInSandbox(ctx, work, stderr)
		}
		defer func() {
			if err != nil {
				undo()
			}
		}()
		if err != nil {
			return in.unit.explain(err)
		}
	}
	return nil
}

// readOptions reads the configuration as the service will, and validates it as root.
func (in *installation) readOptions(ctx context.Context, dir string, stderr io.Writer) (err error) {
	path := filepath.Join(dir, envFile)
	if installed := filepath.Join(in.unit.configDir(), envFile); !isFile(path) && isFile(installed) {
		fmt.Fprintf(stderr, "hanode: warning: %s has no %s, so %s stays in effect\n", dir, envFile, installed)
		path = installed
	}
	in.variables, err = readEnvFile(path, stderr)
	if err != nil {
		return err
	}
	lookup := func(name string) (string, bool) {
		value, ok := in.variables[name]
		return value, ok
	}
	o, err := loadOptions(filepath.Join(dir, provision.ConfigFile), lookup, &pflag.FlagSet{})
	if err != nil {
		return err
	}
	in.options = o.normalized()
	in.writable = writablePaths(in.options, in.variable)
	if err := in.checkHost(); err != nil {
		return err
	}
	defer setEnv(in.variables)()
	o = in.options
	o.Child.Log = ""                        // its directory may not exist yet
	return checkOptions(ctx, o, io.Discard) // checkInSandbox prints the warnings
}

// planInstall validates the directory, and changes nothing.
func planInstall(ctx context.Context, dir string, stderr io.Writer) (*hostInstallation, error) {
	if isFile(filepath.Join(dir, "ca.key")) {
		return nil, fmt.Errorf(
			"%s has the CA key, which must stay off the hosts: copy and install only this host's subdirectory",
			dir,
		)
	}
	servers, err := readServerList(dir)
	if err != nil {
		return nil, err
	}
	h := &hostInstallation{files: map[string][]byte{}}
	for _, unit := range append([]nodeUnit{hostUnit}, servers...) {
		in := &installation{unit: unit, files: h.files}
		from := filepath.Join(dir, string(unit))
		if err := in.readOptions(ctx, from, stderr); err != nil {
			return nil, unit.explain(err)
		}
		if err := cmp.Or(in.readFiles(from), in.addDropIns(stderr)); err != nil {
			return nil, unit.explain(err)
		}
		h.nodes = append(h.nodes, in)
	}
	warnOfOlderRevision(revision.Parse(h.nodes[0].options.FleetRevision), stderr)
	installed, _ := os.ReadFile(manifestPath) // there is none at first
	h.files[manifestPath] = manifest(string(installed), h.files)
	return h, nil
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
		if strings.HasPrefix(entry.Name(), ".") || isFile(filepath.Join(dir, entry.Name(), provision.ConfigFile)) {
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

// manifest adds files to a list in the format of sha256sum.
func manifest(earlier string, files map[string][]byte) (list []byte) {
	for line := range strings.Lines(earlier) {
		_, path, _ := strings.Cut(strings.TrimSuffix(line, "\n"), "  ")
		if _, replaced := files[path]; !replaced {
			list = append(list, line...)
		}
	}
	for _, path := range slices.Sorted(maps.Keys(files)) {
		if files[path] != nil {
			list = append(list, manifestLine(path, files[path])...)
		}
	}
	return list
}

func manifestLine(path string, data []byte) string {
	return fmt.Sprintf("%x  %s\n", sha256.Sum256(data), path)
}

// relativePath matches an argument that is clearly a relative path. A word like org/model may be a
// name.
var relativePath = regexp.MustCompile(`^(?:[\w-]+=)?(?:\.\.?|~)/`)

// checkHost refuses another host's directory, and paths that root can use but the service cannot.
func (in *installation) checkHost() error {
	o := in.options
	command := hostCommand(in.options)
	if host, _, err := net.SplitHostPort(o.Listen); err == nil && net.ParseIP(host) != nil {
		if l, err := net.Listen("tcp", net.JoinHostPort(host, "0")); err == nil {
			_ = l.Close()
		} else if errors.Is(err, syscall.EADDRNOTAVAIL) {
			return fmt.Errorf("the directory is for %s, which is not an address of this host", host)
		}
	}
	if isFile(filepath.Join(in.unit.dropInDir(), "override.conf")) ||
		in.unit != hostUnit && isFile(unitDir+"/hanode@.service.d/override.conf") {
		return nil // "systemctl edit" may have opened the sandbox
	}
	for _, word := range slices.Concat([]string{backupDirOf(o)}, command, in.writable) {
		if m := sandboxedPath.FindStringSubmatch(word); m != nil {
			return fmt.Errorf("the service's sandbox hides %s: "+
				"use a path under /opt or /srv in %s or %s, or open the sandbox with 'systemctl edit %s'",
				m[1], provision.ConfigFile, envFile, in.unit.editName())
		}
	}
	for i, word := range command {
		if relativePath.MatchString(word) || i == 0 && strings.Index(word, "/") > 0 {
			return fmt.Errorf("the path in %s is relative, but the service has another working directory: "+
				"use an absolute path under /opt or /srv in %s",
				word, provision.ConfigFile)
		}
	}
	return nil
}

// backupDirOf returns the backup location if it is an absolute directory, and otherwise "".
func backupDirOf(o options) string {
	if dir := strings.TrimPrefix(o.Backup.To, "file://"); filepath.IsAbs(dir) {
		return dir
	}
	return ""
}

var interfacePlaceholder = regexp.MustCompile(`INTERFACE_FOR_(\S+)`)

// completeKeepalived fills in the interface whose subnet has the virtual address.
func completeKeepalived(config []byte) ([]byte, error) {
	for _, program := range []string{"keepalived", "curl"} {
		if _, err := exec.LookPath(program); err != nil {
			return nil, fmt.Errorf("the virtual address needs %s: install that package first", program)
		}
	}
	m := interfacePlaceholder.FindSubmatch(config)
	if m == nil {
		return config, nil
	}
	interfaces, err := net.Interfaces()
	if err != nil {
		return nil, err
	}
	for _, iface := range interfaces {
		addrs, _ := iface.Addrs() // an interface may have just been removed
		for _, addr := range addrs {
			if subnet, ok := addr.(*net.IPNet); ok && subnet.Contains(net.ParseIP(string(m[1]))) {
				return bytes.ReplaceAll(config, m[0], []byte(iface.Name)), nil
			}
		}
	}
	return nil, fmt.Errorf(
		"the virtual address %s is in none of this host's subnets: if it is right, name the interface in %s",
		m[1], provision.KeepalivedFile,
	)
}

// replaced returns the paths of the installed files that the installation changes, except for
// generated ones and for the package's configuration, which has no node ID.
func (h *hostInstallation) replaced() (paths []string) {
	for _, path := range slices.Sorted(maps.Keys(h.files)) {
		if path == manifestPath || strings.HasPrefix(path, unitDir+"/") {
			continue
		}
		o := (options{})
		if filepath.Base(path) == provision.ConfigFile &&
			readFile(path, &o) == nil &&
			o.NodeID == "" &&
			len(o.Join)+len(o.Instances) == 0 {
			continue
		}
		if old, err := os.ReadFile(path); err == nil && !bytes.Equal(old, h.files[path]) {
			paths = append(paths, path)
		}
	}
	return paths
}

func (h *hostInstallation) checkConflicts() error {
	var errs []error
	for _, path := range h.replaced() {
		errs = append(errs, fmt.Errorf("%s exists and differs: use --force to replace it", path))
	}
	return errors.Join(errs...)
}

// saveEdits keeps a copy of each file that is replaced or removed, unless it is as it was
// installed.
func (h *hostInstallation) saveEdits(stderr io.Writer) error {
	paths := h.replaced()
	dir := filepath.Join(editedDir, time.Now().UTC().Format("20060102T150405Z"))
	for _, unit := range h.removed() {
		files, _ := filepath.Glob(unit.configDir() + "/*")
		paths = append(paths, files...)
	}
	installed, _ := os.ReadFile(manifestPath) // release 0.3.0 wrote none
	for _, path := range paths {
		old, err := os.ReadFile(path)
		if err != nil || strings.Contains(string(installed), manifestLine(path, old)) {
			continue
		}
		to := filepath.Join(dir, path)
		if err := cmp.Or(os.MkdirAll(filepath.Dir(to), 0o700), fsutil.WriteFile(to, old)); err != nil {
			return err
		}
		fmt.Fprintf(stderr, "hanode: warning: %s may have been edited on this host: its content is now in %s\n",
			path, to)
	}
	return nil
}
