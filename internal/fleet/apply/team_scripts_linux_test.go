// SPDX-License-Identifier: Apache-2.0

package apply

import (
	"crypto/sha256"
	"fmt"
	"maps"
	"os"
	"strconv"
	"strings"
	"testing"

	"github.com/hastate/hastate/internal/fleet/provision"
)

// truncated returns an archive as a lost connection leaves it.
func truncated(files provision.Files) []byte {
	whole := archive(files)
	return whole[:len(whole)-len(archiveEnd+"\n")]
}

func TestReplaceScript(t *testing.T) {
	h := newFakeHost(t, map[string]string{"etc/hanode/ca.pem": "old", "etc/hanode/m/a.key": "old"})
	h.write("etc/hanode/.installed", "0123  "+h.path("etc/hanode/ca.pem")+"\n")
	files := provision.Files{caFile: "new", "m/a.key": "key"}
	if _, err := h.runScript(replaceScript, truncated(files)); err == nil {
		t.Error("a truncated file was accepted")
	}
	h.expect("etc/hanode/ca.pem", "old")

	_, err := h.runScript(replaceScript, archive(files))
	must(t, err)
	h.expect("etc/hanode/ca.pem", "new")
	h.expect("etc/hanode/m/a.key", "key")
	h.expect("etc/hanode/.installed", fmt.Sprintf("%x  /etc/hanode/ca.pem\n", sha256.Sum256([]byte("new"))))
}

func TestBundleScripts(t *testing.T) {
	h := newFakeHost(t, map[string]string{"secret": "root's"})
	t.Setenv("FAKE_UID", strconv.Itoa(os.Getuid()))
	dir := h.path("my gate")
	expectBundle := func(want provision.Files) {
		t.Helper()
		got, err := (&host{shell: h.shell}).readBundle(t.Context(), dir)
		if err != nil || !maps.Equal(got, want) {
			t.Errorf("read %q, want %q: %v", got, want, err)
		}
	}
	expectBundle(nil)

	files := provision.Files{caFile: "ca", "gate.key": "key", "gate.pem": "cert", "gate.yaml": "config"}
	if _, err := h.runScript(bundleWriteScript, truncated(files), dir); err == nil {
		t.Error("a truncated bundle was accepted")
	}
	h.expect("my gate/*", "")
	_, err := h.runScript(bundleWriteScript, archive(files), dir)
	must(t, err)
	expectBundle(provision.Files{caFile: "ca", "gate.pem": "cert", "gate.yaml": "config"})

	must(t, os.Chmod(dir+"/gate.pem", 0o644))
	_, err = h.runScript(bundleWriteScript, archive(files), dir)
	must(t, err)
	for name, want := range map[string]os.FileMode{"gate.pem": 0o644, "gate.key": 0o600} {
		if info, err := os.Stat(dir + "/" + name); err != nil || info.Mode().Perm() != want {
			t.Errorf("%s is %v, want the mode %v: %v", name, info, want, err)
		}
	}

	must(t, os.Remove(dir+"/gate.yaml"))
	must(t, os.Symlink(h.path("secret"), dir+"/gate.yaml"))
	expectBundle(provision.Files{caFile: "ca", "gate.pem": "cert"})
}

func TestCopyScripts(t *testing.T) {
	h := newFakeHost(t, nil)
	for _, id := range []string{"1-a", "2-b"} {
		_, err := h.runScript(copyStoreScript, []byte(id+"\n"), id, "4")
		must(t, err)
	}
	if _, err := h.runScript(copyStoreScript, []byte("3-"), "3-c", "4"); err == nil {
		t.Error("a truncated part was accepted")
	}
	output, err := h.runScript(copyReadScript, nil)
	if err != nil || !strings.HasSuffix(output, factsBegin+"\n1-a\n2-b\n") {
		t.Errorf("read %q: %v", output, err)
	}
	if info, err := os.Stat(h.path("var/lib/hastate-fleet")); err != nil || info.Mode().Perm() != 0o700 {
		t.Errorf("other users can read the parts: %v, %v", info, err)
	}
	_, err = h.runScript(copyPruneScript, nil, "2-b")
	must(t, err)
	h.expect("var/lib/hastate-fleet/*", "2-b\n")
}
