// SPDX-License-Identifier: Apache-2.0

package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// The directory has credentials, but they may be those of a lost cluster.
func TestLogin_FailsIfSSHReachesNoHost(t *testing.T) {
	inEmptyDir(t)
	runInit(t, exitOK, firstInit+" -- llama-server")
	programs := t.TempDir()
	refusingSSH := "#!/bin/sh\necho 'Permission denied (publickey).' >&2\nexit 255\n"
	if err := os.WriteFile(filepath.Join(programs, "ssh"), []byte(refusingSSH), 0o700); err != nil {
		t.Fatal(err)
	}
	t.Setenv("PATH", programs)

	code, stdout, stderr := runHere(t, nil, "login", "--dir", "prod")
	if code != exitFailed || stdout != "" || !strings.Contains(stderr, "Permission denied") {
		t.Errorf("exit code %d:\n%s%s", code, stdout, stderr)
	}
}
