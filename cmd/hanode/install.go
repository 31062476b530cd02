// SPDX-License-Identifier: Apache-2.0

//go:build linux

package main

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"os"
	"os/exec"
	"os/user"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"github.com/spf13/cobra"

	"github.com/hastate/hastate/internal/base/fsutil"
	"github.com/hastate/hastate/internal/cluster/provision"
)

// Where the packages have their files.
const (
	configDir      = "/etc/hanode"
	dropInDir      = "/etc/systemd/system/hanode.service.d"
	gpuDropIn      = "/usr/share/hastate/gpu.conf"
	keepalivedPath = "/etc/keepalived/keepalived.conf"
)

func newInstallCommand() *cobra.Command {
	var force bool
	cmd := &cobra.Command{
		Use:   "install DIR",
		Short: "Install a host's directory from 'hactl init', and start the service",
		Long: `Validate DIR/hanode.yaml, copy the directory's files to /etc/hanode, and enable and start
hanode.service, or reload it if it is running. It needs root and the hastate package.

The service gets access to GPUs if it starts the model server, and to the backup directory
if there is one. If DIR has a keepalived.conf, keepalived is configured and started too.`,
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
			in, err := planInstall(cmd.Context(), args[0], cmd.ErrOrStderr())
			if err == nil && !force {
				err = in.checkConflicts()
			}
			if err != nil {
				return fmt.Errorf("%w\nnothing was installed", err)
			}
			if err := in.apply(cmd.Context()); err != nil {
				return err
			}
			fmt.Fprintf(cmd.OutOrStdout(), "installed to %s, and started %s. Logs: journalctl -u hanode\n%s has private keys: remove this host's copy of it\n",
				configDir, strings.Join(in.services, " and "), args[0])
			return nil
		},
	}
	cmd.Flags().BoolVar(&force, "force", false, "replace installed files that differ")
	return cmd
}

// installation is what "hanode install" changes on the host.
type installation struct {
	// files are contents by destination.
	files     map[string][]byte
	backupDir string
	services  []string
}

// planInstall checks that the directory can work on this host, and changes nothing.
func planInstall(ctx context.Context, dir string, stderr io.Writer) (*installation, error) {
	if isFile(filepath.Join(dir, "ca.key")) {
		return nil, fmt.Errorf("%s has the CA key, which must stay off the hosts: copy and install only this host's subdirectory", dir)
	}
	o := defaultOptions()
	if err := readFile(filepath.Join(dir, provision.ConfigFile), &o); err != nil {
		return nil, err
	}
	o.findFilesIn(dir)
	o = o.normalized()
	if err := cmp.Or(checkHost(o), checkOptions(ctx, o, stderr)); err != nil {
		return nil, err
	}
	entries, err := os.ReadDir(dir)
	if err != nil {
		return nil, err
	}
	in := &installation{files: map[string][]byte{}, services: []string{"hanode"}}
	for _, entry := range entries {
		if strings.HasPrefix(entry.Name(), ".") {
			continue
		}
		to := filepath.Join(configDir, entry.Name())
		data, err := os.ReadFile(filepath.Join(dir, entry.Name()))
		if err == nil && entry.Name() == provision.KeepalivedFile {
			to, in.services = keepalivedPath, append(in.services, "keepalived")
			data, err = completeKeepalived(data)
		}
		if err != nil {
			return nil, err
		}
		in.files[to] = data
	}
	return in, in.addDropIns(o)
}

// sandboxedPath matches a path, also after a flag's =, that the unit's ProtectHome or PrivateTmp hides.
var sandboxedPath = regexp.MustCompile(`(?:^|=)(/(?:home|root|tmp|var/tmp)/.*)`)

// relativePath matches an argument that is clearly a relative path. A word like org/model may be a name.
var relativePath = regexp.MustCompile(`^(?:[\w-]+=)?(?:\.\.?|~)/`)

// checkHost refuses another host's directory, and paths that root can use but the service cannot.
func checkHost(o options) error {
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
	for _, word := range append([]string{backupDirOf(o)}, o.Child.Command...) {
		if m := sandboxedPath.FindStringSubmatch(word); m != nil {
			return fmt.Errorf("the service's sandbox hides %s: use a path under /opt or /srv in %s, or open the sandbox with 'systemctl edit hanode'", m[1], provision.ConfigFile)
		}
	}
	for i, word := range o.Child.Command {
		if relativePath.MatchString(word) || i == 0 && strings.Index(word, "/") > 0 {
			return fmt.Errorf("the path in %s is relative, but the service runs in /: use an absolute path under /opt or /srv in %s", word, provision.ConfigFile)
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

func (in *installation) addDropIns(o options) (err error) {
	var settings string
	if len(o.Child.Command) > 0 {
		if to := filepath.Join(dropInDir, "gpu.conf"); !isFile(to) {
			if in.files[to], err = os.ReadFile(gpuDropIn); err != nil {
				return fmt.Errorf("install the hastate package first: %w", err)
			}
		}
		for _, group := range []string{"video", "render"} { // they own the devices of AMD and Intel GPUs
			if _, err := user.LookupGroup(group); err == nil {
				settings += "SupplementaryGroups=" + group + "\n"
			}
		}
	}
	if in.backupDir = backupDirOf(o); in.backupDir != "" {
		// With the dash, a missing mount fails the backups and not the node.
		settings += "ReadWritePaths=" + strconv.Quote("-"+strings.ReplaceAll(in.backupDir, "%", "%%")) + "\n"
	}
	if settings != "" {
		in.files[filepath.Join(dropInDir, "install.conf")] = []byte("# Written by `hanode install`.\n[Service]\n" + settings)
	}
	return nil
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
		if o := (options{}); filepath.Base(path) == provision.ConfigFile && readFile(path, &o) == nil && o.NodeID == "" && len(o.Join)+len(o.Instances) == 0 {
			continue
		}
		if old, err := os.ReadFile(path); err == nil && !bytes.Equal(old, in.files[path]) {
			errs = append(errs, fmt.Errorf("%s exists and differs: use --force to replace it", path))
		}
	}
	return errors.Join(errs...)
}

func (in *installation) apply(ctx context.Context) error {
	account, err := user.Lookup("hanode")
	if err != nil {
		return fmt.Errorf("install the hastate package first: %w", err)
	}
	uid, _ := strconv.Atoi(account.Uid) // always decimal on Linux
	gid, _ := strconv.Atoi(account.Gid)
	defer syscall.Umask(syscall.Umask(0o022)) // the service must be able to enter new directories
	if in.backupDir != "" {
		if err := os.MkdirAll(in.backupDir, 0o755); err != nil {
			return fmt.Errorf("create the backup directory: %w", err)
		}
		if entries, err := os.ReadDir(in.backupDir); err == nil && len(entries) == 0 {
			_ = os.Chown(in.backupDir, uid, gid) // a shared mount may refuse; status reports backups that fail
		}
	}
	verbs := map[string]string{}
	for path, data := range in.files {
		if old, _ := os.ReadFile(path); filepath.Dir(path) == dropInDir && !bytes.Equal(old, data) {
			verbs["hanode"] = "restart" // a reload keeps the old sandbox
		}
		group, mode := 0, os.FileMode(0o644)
		if filepath.Dir(path) == configDir {
			group, mode = gid, 0o640
		}
		if err := cmp.Or(os.MkdirAll(filepath.Dir(path), 0o755), fsutil.WriteFile(path, data), os.Chown(path, 0, group), os.Chmod(path, mode)); err != nil {
			return err
		}
	}
	commands := [][]string{{"daemon-reload"}}
	for _, service := range in.services {
		commands = append(commands, []string{"enable", service}, []string{cmp.Or(verbs[service], "reload-or-restart"), service})
	}
	for _, args := range commands {
		if out, err := exec.CommandContext(ctx, "systemctl", args...).CombinedOutput(); err != nil {
			return fmt.Errorf("the files are installed, but 'systemctl %s' failed: %w: %s", strings.Join(args, " "), err, bytes.TrimSpace(out))
		}
	}
	return nil
}
