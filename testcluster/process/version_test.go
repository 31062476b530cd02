// SPDX-License-Identifier: Apache-2.0

//go:build process

package process

import (
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// runBuild runs a build command. Unlike runProgram it has no timeout of its own: a cold build
// can take minutes.
func runBuild(t *testing.T, program string, args ...string) string {
	t.Helper()
	out, err := exec.CommandContext(t.Context(), program, args...).CombinedOutput()
	if err != nil {
		t.Fatalf("%s %q: %v\n%s", program, args, err, out)
	}
	return string(out)
}

func TestVersion_NamesTheCommit(t *testing.T) {
	dir := t.TempDir()
	runBuild(t, "make", "-C", "../..", "build", "BIN="+dir)
	// A tagged commit is named by its tag.
	names := strings.Fields(
		runBuild(t, "git", "rev-parse", "HEAD")[:12] + " " + runBuild(t, "git", "tag", "--points-at", "HEAD"),
	)
	for _, program := range []string{"hanode", "hactl"} {
		r := runProgram(t, nil, filepath.Join(dir, program), "version")
		if !slices.ContainsFunc(names, func(name string) bool { return strings.Contains(r.stdout, name) }) {
			t.Errorf("want one of %q: %v", names, r)
		}
	}
}
