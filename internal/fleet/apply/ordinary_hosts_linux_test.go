// SPDX-License-Identifier: Apache-2.0

package apply

import (
	"os"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/hastate/hastate/internal/fleet/provision"
)

func TestPackageScript_WaitsForTheLock(t *testing.T) {
	// This dpkg is locked for as many calls as the file has bytes.
	const dpkg = `#!/bin/sh
if [ -s "$ROOT/locked" ]; then
  truncate -s -1 "$ROOT/locked"
  echo "dpkg: error: dpkg frontend lock was locked by another process with pid 7" >&2
  exit 2
fi
cp "$3" "$ROOT/usr/bin/hanode"`
	h := newFakeHost(t, map[string]string{"bin/dpkg": dpkg, "bin/sleep": "#!/bin/sh\n", "locked": "..."})
	output, err := h.installPackage("new")
	must(t, err)
	expectText(t, output, "waiting for the lock of dpkg")
	h.expect("usr/bin/hanode", "new")

	h.write("locked", "......")
	impatient := strings.Replace(packageScript, "LOCK_PATIENCE=1800", "LOCK_PATIENCE=4", 1)
	output, err = h.runScript(impatient, []byte("newer"), ".deb", newPackage("", []byte("newer")).checksum)
	if err == nil {
		t.Error("it has waited for ever")
	}
	expectText(t, output, "hanode: another program has held the lock of dpkg")
	h.expect("usr/bin/hanode", "new")
}

func TestInstallScript_RefusesIncompleteFiles(t *testing.T) {
	h := newFakeHost(t, nil)
	whole := string(archive(provision.Files{"a": "1", "empty": ""}))
	if _, err := h.runScript(installScript, []byte(strings.TrimSuffix(whole, "end\n"))); err == nil {
		t.Error("they were installed")
	}
	h.expect("calls", "")
}

func TestCheckScript_Weights(t *testing.T) {
	h := newFakeHost(t, map[string]string{
		"bin/getent":            "#!/bin/sh\necho hanode:x:1:1\n",
		"bin/setpriv":           "#!/bin/sh\nshift 5\nexec \"$@\"\n",
		"good/a b.safetensors":  "weights",
		"partial/a.safetensors": "weights",
	})
	must(t, os.Symlink("missing", h.path("partial/b.safetensors")))
	for dir, fails := range map[string]bool{"good": false, "partial": true, "missing": true} {
		output, err := h.runScript(checkScript, []byte("weights "+h.path(dir)+"\n"))
		must(t, err)
		if strings.Contains(output, dir) != fails {
			t.Errorf("%s: got %q", dir, output)
		}
	}
}

func TestPreflight_Weights(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t)
		s.machines["10.0.0.2"].failing = "weights /srv/v2\n"
		_, err := Inspect(t.Context(), s.options(chatFile("{version}", "m:v2")))
		expectText(t, err, "10.0.0.2: the user hanode cannot read the weights /srv/v2")

		s.inspect(strings.Replace(chatFile("v1", ""), "/srv/v1", "Qwen/Qwen3-8B", 1))
		expectText(t, s.progress, "warning: the servers of chat download Qwen/Qwen3-8B from a hub")
	})
}

func TestWeightsSizeScript(t *testing.T) {
	h := newFakeHost(t, map[string]string{
		"a b/model-1.safetensors": "1", "a b/model-2.safetensors": "22", "a b/optimizer.pt": "333", "m.gguf": "4444",
	})
	for path, want := range map[string]string{"a b": "size 1\nsize 2", "m.gguf": "size 4", "missing": ""} {
		output, err := h.runScript(weightsSizeScript, nil, h.path(path))
		if err != nil || strings.TrimSpace(output) != want {
			t.Errorf("%s: got %q, %v, want %q", path, output, err, want)
		}
	}
}

func TestPreflight_AnUpgradeLeavesNoServerWithoutRequests(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t)
		file := chatFile("v1", "m:v1")
		must(t, s.apply(t.Context(), file))
		upgrade := func(file, from string, secondSize int) error {
			for _, m := range s.machines {
				m.facts = "version hanode " + from + "\npackaged yes\n"
				m.weightsSize = 1000
			}
			s.machines["10.0.0.2"].weightsSize = secondSize
			options := s.options(file)
			options.Packages = []*Package{newPackage("hastate.rpm", []byte("v0.9.1"))}
			r, err := Inspect(t.Context(), options)
			r.Close(t.Context())
			return err
		}

		const line = "per_host: {10.0.0.2: {instance: {variant: other-10.0.0.2}}}"
		expectText(t, upgrade(file, "v0.8.0", 600), "10.0.0.2 and 10.0.0.1 have different weights for chat", line)
		must(t, upgrade(file+"    "+line+"\n", "v0.8.0", 600))
		must(t, upgrade(file, "v0.8.0", 1001))
		must(t, upgrade(file, "v0.9.0", 600))
	})
}

func TestVirtualAddress_NamesTheFix(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t)
		s.machines["10.0.0.1"].facts = "selinux-keepalived off\n"
		s.machines["10.0.0.1"].failing = "free 10.0.0.100\n"
		r := s.inspect(chatFile("v1", "") + "vip: 10.0.0.100\n")
		expectText(t, s.progress, "10.0.0.1: SELinux", "setsebool -P keepalived_connect_any 1")

		s.progress = nil
		r.checkVirtualAddress(t.Context())
		if len(s.progress) > 0 {
			t.Errorf("with one holder: %q", s.progress)
		}
		s.machines["10.0.0.2"].failing = "free 10.0.0.100\n"
		r.checkVirtualAddress(t.Context())
		expectText(t, s.progress, "10.0.0.1, 10.0.0.2 all have the virtual address", "--add-protocol=vrrp")
	})
}

func TestKeepBuiltPackages(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		r := &Run{Options: newSite(t).options(chatFile("v1", ""))}
		for _, build := range []string{"first", "second", "second"} {
			r.Packages = []*Package{{format: ".deb", architecture: "amd64", data: []byte(build), built: true}}
			must(t, r.keepBuiltPackages())
		}
		for name, want := range map[string]string{"hastate_amd64.deb": "second", "previous_hastate_amd64.deb": "first"} {
			if got, err := os.ReadFile(r.Plan.Path(provision.PackageDir, name)); string(got) != want {
				t.Errorf("%s has %q, %v", name, got, err)
			}
		}
	})
}
