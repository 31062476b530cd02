// SPDX-License-Identifier: Apache-2.0

//go:build linux

package config

import (
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/hastate/hastate/internal/backup/backupstore"
)

// ValidateAccess refuses the settings that would give others the model or the cluster's data by accident.
func (o Options) ValidateAccess() error {
	return errors.Join(o.Gate.validateKeys(), o.Backup.validateEncryption())
}

func (g Gate) validateKeys() error {
	if g.Open || g.APIKeysFile != "" || !isBeyondLoopback(g.Listen) {
		return nil
	}
	return fmt.Errorf("the gate at %s needs no key, so anyone who reaches it can use the model: "+
		`add "api_keys_file: FILE" or "open: true" under gate (--gate-api-keys-file, --gate-open)`, g.Listen)
}

func (b Backup) validateEncryption() error {
	if b.To == "" || b.Unencrypted || len(b.Recipients) > 0 || isOnThisHost(b.To) {
		return nil
	}
	return errors.New("backups would leave this host unencrypted: " +
		`add "recipients: [AGE_PUBLIC_KEY]" or "unencrypted: true" under backup ` +
		"(--backup-recipients, --backup-unencrypted)")
}

// zfsMagic identifies ZFS, which is not part of the kernel's sources.
const zfsMagic = 0x2fc12fc1

// localFileSystems keep their files on the host. Any other may be a share.
var localFileSystems = []int64{
	unix.EXT4_SUPER_MAGIC, unix.XFS_SUPER_MAGIC, unix.BTRFS_SUPER_MAGIC, unix.F2FS_SUPER_MAGIC,
	unix.TMPFS_MAGIC, unix.OVERLAYFS_SUPER_MAGIC, zfsMagic,
}

// isOnThisHost reports whether a backup location is a directory on a local file system, or would be
// created on one.
func isOnThisHost(location string) bool {
	if backupstore.IsS3(location) {
		return false
	}
	for dir := strings.TrimPrefix(location, "file://"); ; dir = filepath.Dir(dir) {
		var info unix.Statfs_t
		if unix.Statfs(dir, &info) == nil {
			return slices.Contains(localFileSystems, info.Type)
		}
		if dir == filepath.Dir(dir) {
			return false
		}
	}
}
