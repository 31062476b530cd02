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

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/hastate/hastate/internal/cluster/provision"
)

// Where the packages have their files.
const (
	service        = "hanode.service"
	configDir      = "/etc/hanode"
	dropInDir      = "/etc/systemd/system/hanode.service.d"
	gpuDropIn      = "/usr/share/hastate/gpu.conf"
	keepalivedPath = "/etc/keepalived/keepalived.conf"
	// manifestPath lists the installed files, so that a purge removes no others.
	manifestPath = configDir + "/.installed"
)

func newInstallCommand() *cobra.Command {
	var force bool
	cmd := &cobra.Command{
		Use:   "install DIR",
		Short: "Install a host's directory from 'hactl init', and start the service",
		Long: `Check DIR as the service's user and in its sandbox, copy its files to /etc/hanode, and enable
and start hanode.service, or reload it if it is running. It needs root and the hastate package.

It returns when the model server is up, however long that takes. If the server exits instead,
it prints the server's last lines, restores the previous configuration, and exits with 1.
After Ctrl-C, all that continues in hanode-install.service.

The service gets access to GPUs, to the backup directory, and to the cache directories that
DIR/node.env names. If DIR has a keepalived.conf, keepalived is configured and started too.`,
		Args: func(_ *cobra.Command, args []string) error {
			if len(args) != 1 || args[0] == "" {
				return usageError{fmt.Errorf("install takes one directory, got %q", args)}
			}
			return nil
		},
		RunE: func(cmd *cobra.Command, args []string) error {
			if os.Geteuid() != 0 {
				return errors.New("install needs root: run it with sudo")
			}
			return install(cmd.Context(), args[0], force, cmd.OutOrStdout(), cmd.ErrOrStderr())
		},
	}
	cmd.Flags().BoolVar(&force, "force", false, "replace installed files that differ")
	return cmd
}

func install(ctx context.Context, dir string, force bool, stdout, stderr io.Writer) error {
	defer syscall.Umask(syscall.Umask(0o022)) // the service must be able to enter new directories
	work, err := os.MkdirTemp("/run", "hanode-install-")
	if err != nil {
		return err
	}
	defer func() { _ = os.RemoveAll(work) }()
	in, err := planInstall(ctx, dir, stderr)
	if err == nil && !force {
		err = in.checkConflicts()
	}
	if err == nil {
		err = in.check(ctx, work, stderr)
	}
	if err != nil {
		return fmt.Errorf("%w\nnothing was installed", cmp.Or(context.Cause(ctx), err))
	}
	if err := in.applyDetached(ctx, work, stdout); err != nil {
		return err
	}
	started := "hanode"
	if _, ok := in.files[keepalivedPath]; ok {
		started += " and keepalived"
	}
	fmt.Fprintf(stdout, "installed to %s, and started %s. Logs: journalctl -u hanode\n%s has private keys: remove this host's copy of it\n", configDir, started, dir)
	return nil
}

// installation is what "hanode install" changes on the host.
type installation struct {
	// files are contents by destination.
	files   map[string][]byte
	options options
	// variables are those of node.env, and writable the result of writablePaths.
	variables map[string]string
	writable  []string
}

func (in *installation) variable(name string) string { return in.variables[name] }

// check finds what would keep the service from running on this host.
func (in *installation) check(ctx context.Context, work string, stderr io.Writer) error {
	var installed options
	_ = readFile(filepath.Join(configDir, provision.ConfigFile), &installed) // there may be none
	if err := checkTarget(in.options, installed, stderr); err != nil {
		return err
	}
	if err := in.checkNeighbors(ctx, stderr); err != nil {
		return err
	}
	undo, err := in.createDirectories(ctx, stderr)
	if err == nil {
		err = in.checkInSandbox(ctx, work, stderr)
	}
	if err != nil {
		undo()
	}
	return err
}

// readOptions reads the configuration as the service will, and validates it as root.
func (in *installation) readOptions(ctx context.Context, dir string, stderr io.Writer) (err error) {
	path := filepath.Join(dir, envFile)
	if installed := filepath.Join(configDir, envFile); !isFile(path) && isFile(installed) {
		fmt.Fprintf(stderr, "hanode: warning: %s has no %s, so %s stays in effect\n", dir, envFile, installed)
		path = installed
	}
	if in.variables, err = readEnvFile(path, stderr); err != nil {
		return err
	}
	lookup := func(name string) (string, bool) { value, ok := in.variables[name]; return value, ok }
	o, err := loadOptions(filepath.Join(dir, provision.ConfigFile), lookup, &pflag.FlagSet{})
	if err != nil {
		return err
	}
	in.options = o.normalized()
	in.writable = writablePaths(in.options, in.variable)
	if err := checkHost(in.options, in.writable); err != nil {
		return err
	}
	defer setEnv(in.variables)()
	o = in.options
	o.Child.Log = ""                        // its directory may not exist yet
	return checkOptions(ctx, o, io.Discard) // checkInSandbox prints the warnings
}

// planInstall validates the directory, and changes nothing.
func planInstall(ctx context.Context, dir string, stderr io.Writer) (*installation, error) {
	if isFile(filepath.Join(dir, "ca.key")) {
		return nil, fmt.Errorf("%s has the CA key, which must stay off the hosts: copy and install only this host's subdirectory", dir)
	}
	in := &installation{files: map[string][]byte{}}
	if err := in.readOptions(ctx, dir, stderr); err != nil {
		return nil, err
	}
	entries, err := os.ReadDir(dir)
	if err != nil {
		return nil, err
	}
	for _, entry := range entries {
		if strings.HasPrefix(entry.Name(), ".") {
			continue
		}
		to := filepath.Join(configDir, entry.Name())
		data, err := os.ReadFile(filepath.Join(dir, entry.Name()))
		if err == nil && entry.Name() == provision.KeepalivedFile {
			to = keepalivedPath
			data, err = completeKeepalived(data)
		}
		if err != nil {
			return nil, err
		}
		in.files[to] = data
	}
	if err := in.addDropIns(); err != nil {
		return nil, err
	}
	installed, _ := os.ReadFile(manifestPath) // there is none at first
	in.files[manifestPath] = manifest(string(installed), in.files)
	return in, nil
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
		list = fmt.Appendf(list, "%x  %s\n", sha256.Sum256(files[path]), path)
	}
	return list
}

// relativePath matches an argument that is clearly a relative path. A word like org/model may be a name.
var relativePath = regexp.MustCompile(`^(?:[\w-]+=)?(?:\.\.?|~)/`)

// checkHost refuses another host's directory, and paths that root can use but the service cannot.
func checkHost(o options, writable []string) error {
	if host, _, err := net.SplitHostPort(o.Listen); err == nil && net.ParseIP(host) != nil {
		if l, err := net.Listen("tcp", net.JoinHostPort(host, "0")); err == nil {
			_ = l.Close()
		} else if errors.Is(err, syscall.EADDRNOTAVAIL) {
			return fmt.Errorf("the directory is for %s, which is not an address of this host", host)
		}
	}
	if isFile(filepath.Join(dropInDir, "override.conf")) {
		return nil // "systemctl edit" may have opened the sandbox
	}
	for _, word := range slices.Concat([]string{backupDirOf(o)}, o.Child.Command, writable) {
		if m := sandboxedPath.FindStringSubmatch(word); m != nil {
			return fmt.Errorf("the service's sandbox hides %s: use a path under /opt or /srv in %s or %s, or open the sandbox with 'systemctl edit hanode'", m[1], provision.ConfigFile, envFile)
		}
	}
	for i, word := range o.Child.Command {
		if relativePath.MatchString(word) || i == 0 && strings.Index(word, "/") > 0 {
			return fmt.Errorf("the path in %s is relative, but the service has another working directory: use an absolute path under /opt or /srv in %s", word, provision.ConfigFile)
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
	return nil, fmt.Errorf("the virtual address %s is in none of this host's subnets: if it is right, name the interface in %s", m[1], provision.KeepalivedFile)
}

// checkConflicts refuses to replace a file, except for the package's configuration, which has no node ID.
func (in *installation) checkConflicts() error {
	var errs []error
	for _, path := range slices.Sorted(maps.Keys(in.files)) {
		if path == manifestPath || filepath.Dir(path) == dropInDir { // they are generated
			continue
		}
		if o := (options{}); filepath.Base(path) == provision.ConfigFile && readFile(path, &o) == nil && o.NodeID == "" && len(o.Join)+len(o.Instances) == 0 {
			continue
		}
		if old, err := os.ReadFile(path); err == nil && !bytes.Equal(old, in.files[path]) {
			errs = append(errs, fmt.Errorf("%s exists and differs: use --force to replace it", path))
		}
	}
	return errors.Join(errs...)
}
