// SPDX-License-Identifier: Apache-2.0

package child

import (
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

const (
	noDriver = "NVIDIA-SMI has failed because it couldn't communicate with the NVIDIA driver."
	mismatch = "Failed to initialize NVML: Driver/library version mismatch"
)

// imitateNvidiaSMI returns a command that prints a text between the borders of a table, and then ends
// with a shell command.
func imitateNvidiaSMI(t *testing.T, text, end string) []string {
	t.Helper()
	border := strings.Repeat("+"+strings.Repeat("-", 89)+"+\n", 60)
	script := fmt.Sprintf("#!/bin/sh\ncat <<'END'\n%s%s\n%[1]sEND\n%[3]s\n", border, text, end)
	path := filepath.Join(t.TempDir(), NvidiaSMI)
	if err := os.WriteFile(path, []byte(script), 0o700); err != nil {
		t.Fatal(err)
	}
	return []string{path}
}

func TestNvidiaSMI_IsJudgedByItsReport(t *testing.T) {
	for _, c := range []struct{ text, end, want string }{
		{"0, NVIDIA H100, P0, 41, 70000 MiB", "exit 0", ""},
		{"0, NVIDIA A100, [N/A], [Not Supported], [Insufficient Permissions]", "exit 0", ""},
		{"WARNING: infoROM is corrupted at gpu 0000:00:05.0", "exit 14", ""},
		{"|   0  ERR!     Off |", "exit 0", "reports a fault: | 0 ERR! Off |"},
		{"|   0  ERR!     Off |", "exit 14", "reports a fault: | 0 ERR! Off |"},
		{"0, H100, P0, 41\n1, H100, [GPU requires reset], 40", "exit 0", "a fault: 1, H100, [GPU requires reset], 40"},
		{"0, [Unknown Error], P0", "exit 0", "a fault: 0, [Unknown Error], P0"},
		{mismatch + "\nNVML library version: 580.95", "exit 18", "exit status 18: " + mismatch},
		{noDriver, "exit 9", "exit status 9: " + noDriver},
		{"", "echo the end; exit 1", "--+ the end"},
	} {
		check := NewStartCheck(imitateNvidiaSMI(t, c.text, c.end), t.TempDir(), slog.New(slog.DiscardHandler))
		expectFailure(t, check, c.want)
	}
}

func TestGPUCheck_CountsOnceTheHostHasShownAGPU(t *testing.T) {
	dir := t.TempDir()
	check := func(text, end string) *StartCheck { // as in a new process of the node
		return NewGPUCheck(imitateNvidiaSMI(t, text, end), dir, slog.New(slog.DiscardHandler))
	}
	hung := check("", "exec sleep 1000")
	hung.timeout = 100 * time.Millisecond

	expectFailure(t, check(noDriver, "exit 9"), "")
	expectFailure(t, check("No devices were found", "exit 6"), "")
	expectFailure(t, hung, "")
	expectFailure(t, check(mismatch, "exit 18"), mismatch)

	expectFailure(t, check("0, NVIDIA H100", "exit 0"), "")
	expectFailure(t, check(noDriver, "exit 9"), noDriver)
	expectFailure(t, hung, "has not finished")
}
