// SPDX-License-Identifier: Apache-2.0

//go:build linux

package install

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"

	"github.com/hastate/hastate/internal/base/fsutil"
)

// hostFile is a file to write. A nil one is a file to remove.
type hostFile struct {
	Data []byte
	Mode os.FileMode
	UID  int
	GID  int
	// StoredAt is in KeyDir if the file is only a symbolic link to there.
	StoredAt string `json:",omitempty"`
}

// installedFile gives data the owner and mode for its destination. Only the service may read
// /etc/hanode.
func installedFile(path string, data []byte) *hostFile {
	if data == nil {
		return nil
	}
	if _, gid, err := serviceAccount(); err == nil && strings.HasPrefix(path, configDir+"/") {
		return &hostFile{Data: data, Mode: 0o640, GID: gid}
	}
	return &hostFile{Data: data, Mode: 0o644}
}

// readHostFile returns nil for a file that does not exist.
func readHostFile(path string) (*hostFile, error) {
	info, err := os.Stat(path)
	if errors.Is(err, os.ErrNotExist) {
		return nil, nil //nolint:nilnil // see hostFile
	}
	data, readErr := os.ReadFile(path)
	if err = cmp.Or(err, readErr); err != nil {
		return nil, err
	}
	owner := info.Sys().(*syscall.Stat_t)
	return &hostFile{
		Data: data, Mode: info.Mode().Perm(), UID: int(owner.Uid), GID: int(owner.Gid), StoredAt: storedAt(path),
	}, nil
}

func (f *hostFile) write(path string) error {
	if f != nil && f.StoredAt != "" {
		return f.writeLinked(path)
	}
	if f == nil {
		err := errors.Join(removeStored(path), os.RemoveAll(path))
		if dir := filepath.Dir(path); filepath.Dir(dir) == configDir || filepath.Dir(dir) == unitDir {
			_ = os.Remove(dir) // unless it has other files
		}
		return err
	}
	return cmp.Or(
		os.MkdirAll(filepath.Dir(path), 0o755),
		fsutil.WriteFile(path, f.Data),
		os.Chown(path, f.UID, f.GID),
		os.Chmod(path, f.Mode),
	)
}

// runTool returns a program's standard output. A Ctrl-C at the terminal does not reach it.
func runTool(ctx context.Context, name string, args ...string) (string, error) {
	var stderr bytes.Buffer
	cmd := exec.CommandContext(ctx, name, args...)
	cmd.Stderr = &stderr
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	out, err := cmd.Output()
	if err != nil {
		err = fmt.Errorf("'%s %s' failed: %s",
			name, strings.Join(args, " "), cmp.Or(strings.TrimSpace(stderr.String()), err.Error()))
	}
	return strings.TrimSpace(string(out)), err
}

func systemctl(ctx context.Context, args ...string) (string, error) {
	return runTool(ctx, "systemctl", args...)
}

// serviceProperty is empty if systemd does not respond.
func serviceProperty(ctx context.Context, unit, name string) string {
	value, _ := systemctl(ctx, "show", "--value", "--property", name, unit)
	return value
}
