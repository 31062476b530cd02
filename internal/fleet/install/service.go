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
	"os"
	"os/user"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/coreos/go-systemd/v22/unit"

	"github.com/hastate/hastate/internal/backup/backupstore"
	"github.com/hastate/hastate/internal/base/fsutil"
	"github.com/hastate/hastate/internal/engine/weights"
	"github.com/hastate/hastate/internal/fleet/provision"
)

const (
	// backupGroup owns a shared backup directory. Its ID is the same on all hosts, which the user's
	// is not. It is in a range that neither useradd nor systemd allocates from.
	backupGroup, backupGID = "hanode-backup", 60917
)

const (
	dropInHeader = "# Written by `hanode install`."
	// weightsDaemonDropIn applies to all weights daemons of the host.
	weightsDaemonDropIn = unitDir + "/hanode-weights@.service.d/install.conf"
)

// addDropIns opens the sandbox for the GPUs, and for the directories that the node and its server
// write to.
func (in *installation) addDropIns(stderr io.Writer) error {
	o := in.options
	dropInDir := in.unit.dropInDir()
	if err := in.addRuntimeDropIn(stderr); err != nil {
		return err
	}
	var settings []string
	if len(o.Child.Command) > 0 {
		to := filepath.Join(dropInDir, "gpu.conf")
		if _, err := os.Stat(to); err != nil { // an existing one may have been edited
			in.files[to], err = os.ReadFile(filepath.Join(shareDir, "gpu.conf"))
			if err != nil {
				return fmt.Errorf("install the hastate package first: %w", err)
			}
		}
		settings = append(settings, gpuGroupSettings()...)
	}
	writable := in.writable
	if dir := backupDirOf(o); dir != "" {
		writable = append(slices.Clone(writable), dir)
		settings = append(settings, "SupplementaryGroups="+backupGroup)
	}
	for _, dir := range writable {
		// With the dash, and with Wants in place of Requires, a missing mount does not keep the
		// node down.
		settings = append(settings, "ReadWritePaths="+strconv.Quote("-"+strings.ReplaceAll(dir, "%", "%%")))
	}
	dependencies := mountDependencies(writable, hostCommand(o))
	if daemon := in.variable(provision.WeightsDaemonVariable); daemon != "" && in.unit != HostUnit {
		dependencies = append(dependencies, "Wants=hanode-weights@%i.service")
		settings = append(settings, weightsDaemonSettings(daemon)...)
		lines := append([]string{dropInHeader, "[Service]"}, gpuGroupSettings()...)
		in.files[weightsDaemonDropIn] = []byte(strings.Join(lines, "\n") + "\n")
	}
	slices.Sort(dependencies)
	if len(dependencies) > 0 {
		dependencies = append([]string{"[Unit]"}, slices.Compact(dependencies)...)
	}
	// A host that needs no settings gets no file.
	if to := filepath.Join(dropInDir, "install.conf"); len(settings)+len(dependencies) > 0 || fsutil.IsFile(to) {
		lines := append([]string{dropInHeader}, dependencies...)
		lines = append(lines, "[Service]")
		lines = append(lines, settings...)
		in.files[to] = []byte(strings.Join(lines, "\n") + "\n")
	}
	return nil
}

// mountDependencies returns the lines that start a unit after the mounts that it writes to, and
// after those that hold its server's weights.
func mountDependencies(writable, command []string) (lines []string) {
	for _, path := range slices.Concat(writable, weights.PathPatterns(command)) {
		if point, _ := backupstore.MountOf(path); point != "/" {
			mount := unit.UnitNamePathEscape(point) + ".mount"
			lines = append(lines, "Wants="+mount, "After="+mount)
		}
	}
	return lines
}

// gpuGroupSettings returns the lines that give a unit the devices of AMD and Intel GPUs. They name
// only the groups that this host has, because systemd starts no unit with an unknown one.
func gpuGroupSettings() (settings []string) {
	for _, group := range []string{"video", "render"} {
		if _, err := user.LookupGroup(group); err == nil {
			settings = append(settings, "SupplementaryGroups="+group)
		}
	}
	return settings
}

// weightsDaemonSettings returns the lines for the unit of a server that has a weights daemon.
func weightsDaemonSettings(command string) []string {
	return []string{
		// A changed drop-in restarts the unit, and the daemon with it. It must not keep the old weights.
		fmt.Sprintf("# The command of its weights daemon has the SHA-256 %x.", sha256.Sum256([]byte(command))),
		// The node watches the daemon in /proc. So does SGLang, which kills itself if it cannot.
		"ProtectProc=default",
	}
}

// addRuntimeDropIn gives access to the container runtime that the server needs, and takes it away
// from any other.
func (in *installation) addRuntimeDropIn(stderr io.Writer) (err error) {
	run := containerOf(in.options)
	for _, runtime := range []string{"docker", "podman"} {
		to := filepath.Join(in.unit.dropInDir(), runtime+".conf")
		if run == nil || run.Runtime != runtime {
			if fsutil.IsFile(to) && slices.Contains(installedPaths(), to) {
				in.files[to] = nil
			}
			continue
		}
		if _, err := user.LookupGroup("docker"); err != nil && runtime == "docker" {
			return errors.New(
				"the group docker does not exist, so the service could not use Docker: install Docker's package first",
			)
		}
		in.files[to], err = os.ReadFile(filepath.Join(shareDir, runtime+".conf"))
		if err != nil {
			return fmt.Errorf("install the hastate package first: %w", err)
		}
		if !fsutil.IsFile(to) {
			fmt.Fprintf(stderr, "hanode: warning: %s gets access to %s, which is equivalent to root\n",
				in.unit.service(), runtime)
		}
	}
	return nil
}

// serviceAccount returns the IDs of the user hanode.
func serviceAccount() (uid, gid int, err error) {
	account, err := user.Lookup("hanode")
	if err != nil {
		return 0, 0, fmt.Errorf("install the hastate package first: %w", err)
	}
	uid, _ = strconv.Atoi(account.Uid) // always decimal on Linux
	gid, _ = strconv.Atoi(account.Gid)
	return uid, gid, nil
}

// createDirectories creates the directories that the service writes to, since the sandbox can only
// open those that exist. undo removes them again. What fails here shows in the check that follows.
func (in *installation) createDirectories(ctx context.Context, stderr io.Writer) (undo func(), err error) {
	var created []string
	undo = func() {
		for _, dir := range slices.Backward(created) {
			_ = os.Remove(dir) // unless another host has begun to use it
		}
	}
	uid, gid, err := serviceAccount()
	if err != nil {
		return undo, err
	}
	var create func(dir string) bool
	create = func(dir string) bool {
		if _, err := os.Stat(dir); !errors.Is(err, os.ErrNotExist) {
			return false
		}
		create(filepath.Dir(dir))
		if os.Mkdir(dir, 0o755) != nil {
			return false
		}
		created = append(created, dir)
		return os.Chmod(dir, 0o755) == nil // whatever the umask
	}
	for _, dir := range in.writable {
		if slices.Contains(logFiles(in.options), dir) {
			if file, err := os.OpenFile(dir, os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o640); err == nil {
				created = append(created, dir)
				_ = file.Chown(uid, gid)
				_ = file.Close()
			}
		} else if _, mounted := backupstore.MountOf(dir); mounted && (create(dir) || isEmptyDir(dir)) {
			_ = os.Chown(dir, uid, gid)
		}
	}
	dir := backupDirOf(in.options)
	if dir == "" {
		return undo, nil
	}
	if err := refuseNewLocalBackups(dir); err != nil {
		return undo, err
	}
	if _, err := user.LookupGroup(backupGroup); err != nil {
		if _, err := runTool(ctx, "groupadd", "--system", "--gid", strconv.Itoa(backupGID), backupGroup); err != nil {
			return undo, fmt.Errorf("%w: create the group %s yourself, with the same ID on all hosts", err, backupGroup)
		}
	}
	point, mounted := backupstore.MountOf(dir)
	if point == "/" {
		fmt.Fprintf(stderr, "hanode: warning: the backup directory %s is on this host's root file system, "+
			"so backups are lost with the host: mount the share, and install again\n",
			dir)
	}
	if group, err := user.LookupGroup(backupGroup); err == nil && mounted {
		create(dir)
		shared, _ := strconv.Atoi(group.Gid)
		backupstore.Share(dir, uid, shared)
	}
	return undo, nil
}

// refuseNewLocalBackups refuses to create a backup directory on the root file system, which is
// what a forgotten mount looks like.
func refuseNewLocalBackups(dir string) error {
	_, err := os.Stat(dir)
	if point, _ := backupstore.MountOf(dir); point != "/" || !errors.Is(err, os.ErrNotExist) {
		return nil
	}
	return fmt.Errorf("the backup directory %s would be on this host's root file system, and be lost with the host: "+
		"mount the share, or run 'mkdir -p %[1]s' to keep backups there anyway", dir)
}

// isEmptyDir reports whether dir is an empty directory that is not open to all users, as /var/tmp
// is.
func isEmptyDir(dir string) bool {
	info, statErr := os.Stat(dir)
	entries, err := os.ReadDir(dir)
	return cmp.Or(statErr, err) == nil && len(entries) == 0 && info.Mode()&0o002 == 0
}
