// SPDX-License-Identifier: Apache-2.0

//go:build process

package compat

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"testing"

	"github.com/rogpeppe/go-internal/txtar"
)

// TestManual_Programs compiles the Go programs of the last release's manual as another module, and
// runs those that are examples or tests.
func TestManual_Programs(t *testing.T) {
	t.Parallel()
	root, err := filepath.Abs("../../..")
	must(t, err)
	dir := t.TempDir()
	must(t, txtar.Write(readAccepted(t, "manual-programs.txtar"), dir))
	must(t, txtar.Write(readAccepted(t, "variant-programs.txtar"), dir))

	// In a workspace, the build reuses the packages that were compiled for this test.
	version := regexp.MustCompile(`(?m)^go .*\n`).FindString(readFile(t, root, "go.mod"))
	workspace := filepath.Join(dir, "go.work")
	must(t, os.WriteFile(filepath.Join(dir, "go.mod"), []byte("module example.com/manual\n"+version), 0o600))
	must(t, os.WriteFile(workspace, fmt.Appendf(nil, "%suse .\nuse %q\n", version, root), 0o600))

	cmd := exec.CommandContext(t.Context(), "go", "test", "-vet=off", "./...")
	cmd.Dir = dir
	cmd.Env = append(os.Environ(), "GOWORK="+workspace)
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatal(err, "\n", string(out))
	}
	t.Log(string(out))
}
