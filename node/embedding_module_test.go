// SPDX-License-Identifier: Apache-2.0

//go:build process

package node

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"testing"
)

func TestEmbedding_FromAnotherModule(t *testing.T) {
	t.Parallel()
	root, err := filepath.Abs("..")
	if err != nil {
		t.Fatal(err)
	}
	// In a workspace, the build reuses the packages that were compiled for this test.
	dir, version := t.TempDir(), regexp.MustCompile(`(?m)^go .*\n`).Find(readFile(t, "../go.mod"))
	writes(t, filepath.Join(dir, "go.mod"), []byte("module example.com/embedder\n"), version)
	writes(t, filepath.Join(dir, "go.work"), version, fmt.Appendf(nil, "use .\nuse %q\n", root))
	writes(t, filepath.Join(dir, "main.go"), readFile(t, "testdata/embedder/main.go"))
	cert := issue(t, nil, 1, year)
	writes(t, filepath.Join(dir, "node.pem"), cert.certPEM(), cert.keyPEM(t))
	cmd := exec.CommandContext(t.Context(), "go", "run", ".", dir)
	cmd.Dir, cmd.Env = dir, append(os.Environ(), "GOWORK="+filepath.Join(dir, "go.work"))
	cmd.Stderr = t.Output() // the go command reports its downloads there
	out, err := cmd.Output()
	if err != nil || string(out) != "held the lease; migrated from bolt to segments\n" {
		t.Errorf("%v: %s", err, out)
	}
}
