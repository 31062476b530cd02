// SPDX-License-Identifier: Apache-2.0

//go:build kubernetes

package kubernetes

import (
	"bytes"
	"fmt"
	"os/exec"
	"strings"
	"testing"
)

const chart = "../../deploy/helm/hastate"

// try returns a command's standard output. The error has its standard error.
func try(t *testing.T, stdin, name string, args ...string) (string, error) {
	t.Helper()
	var stdout, stderr bytes.Buffer
	cmd := exec.CommandContext(t.Context(), name, args...)
	cmd.Stdin, cmd.Stdout, cmd.Stderr = strings.NewReader(stdin), &stdout, &stderr
	if err := cmd.Run(); err != nil {
		return stdout.String(), fmt.Errorf("%s %s: %w\n%s%s", name, strings.Join(args, " "), err, &stdout, &stderr)
	}
	return stdout.String(), nil
}

func run(t *testing.T, name string, args ...string) string {
	t.Helper()
	out, err := try(t, "", name, args...)
	if err != nil {
		t.Fatal(err)
	}
	return out
}
