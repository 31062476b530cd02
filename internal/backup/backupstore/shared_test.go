// SPDX-License-Identifier: Apache-2.0

//go:build linux

package backupstore

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestMountIn(t *testing.T) {
	fstab, mounts := filepath.Join(t.TempDir(), "fstab"), filepath.Join(t.TempDir(), "mounts")
	err := errors.Join(
		os.WriteFile(fstab, []byte("# a /mnt/old nfs\nb /mnt/up/ nfs\nc /mnt/my\\040share nfs\nd none swap\n"), 0o600),
		os.WriteFile(mounts, []byte("a / ext4\nb /mnt ext4\nc /mnt/up nfs\n"), 0o600),
	)
	if err != nil {
		t.Fatal(err)
	}
	for path, want := range map[string]string{
		"/srv":            "/",
		"/mnt/old/x":      "/mnt",
		"/mnt/up":         "/mnt/up",
		"/mnt/upper":      "/mnt",
		"/mnt/my share/x": "/mnt/my share",
	} {
		if point, mounted := mountIn(path, fstab, mounts); point != want || mounted == strings.Contains(path, "share") {
			t.Errorf("%s: %s, mounted %v", path, point, mounted)
		}
	}
}

func TestShare(t *testing.T) {
	for existing, want := range map[string]os.FileMode{"hastate-old": 0o660, "payroll": 0o600} {
		dir := directory(t.TempDir())
		put := func(name string) {
			if err := dir.put(t.Context(), name, strings.NewReader("x")); err != nil {
				t.Fatal(err)
			}
		}
		put(existing)
		Share(string(dir), os.Getuid(), os.Getgid())
		put("hastate-new")
		for _, name := range []string{existing, "hastate-new"} {
			if info, err := os.Stat(dir.path(name)); err != nil || info.Mode() != want {
				t.Errorf("%s next to %s: %v, %v", name, existing, info, err)
			}
		}
	}
}
