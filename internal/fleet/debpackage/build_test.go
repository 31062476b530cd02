// SPDX-License-Identifier: Apache-2.0

package debpackage

import (
	"bytes"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"testing"
)

func TestPack(t *testing.T) {
	programs := t.TempDir()
	for _, name := range []string{"hanode", "hactl"} {
		if err := os.WriteFile(filepath.Join(programs, name), []byte(name), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	name, data, err := pack("../../..", programs, "arm64")
	_, again, _ := pack("../../..", programs, "arm64")
	architecture := Field(data, "Architecture")
	if err != nil || architecture != "arm64" || !bytes.Equal(data, again) {
		t.Fatalf("%v, architecture %q, repeatable: %v", err, architecture, bytes.Equal(data, again))
	}
	if version := Field(data, "Version"); name != "hastate_"+version+"_linux_arm64.deb" {
		t.Errorf("%s has the version %q", name, version)
	}
	if _, _, err := pack(programs, programs, "arm64"); err == nil {
		t.Error("a directory that is no checkout was accepted")
	}

	if _, err := exec.LookPath("dpkg-deb"); err != nil {
		t.Skip("dpkg-deb is not installed")
	}
	file := filepath.Join(programs, name)
	if err := os.WriteFile(file, data, 0o600); err != nil {
		t.Fatal(err)
	}
	listing, err := exec.Command("sh", "-c", `dpkg-deb --info "$0" && dpkg-deb --contents "$0"`, file).CombinedOutput()
	for _, want := range []string{
		"Depends: passwd", `\* +preinst`, "conffiles", `-rwxr-xr-x .*/usr/bin/hanode`,
		`drwxr-x--- root/hanode .*/etc/hanode/`, "system/hanode@.service",
	} {
		if err != nil || !regexp.MustCompile(want).Match(listing) {
			t.Errorf("%v: want %s in:\n%s", err, want, listing)
		}
	}
}
