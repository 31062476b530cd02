// SPDX-License-Identifier: Apache-2.0

package proc

import (
	"context"
	"errors"
	"os/exec"
	"testing"
)

// A process that hangs in the kernel cannot be had in a test: one that nobody kills looks the same
// to who waits.
func TestWait_Hung(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	cmd := exec.CommandContext(ctx, "sleep", "1000")
	cmd.Cancel = func() error { return nil }
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	cancel()
	var hung *HungError
	if err := WaitForGroup(ctx, cmd); !errors.As(err, &hung) {
		t.Fatalf("got %v", err)
	}
	if err := cmd.Process.Kill(); err != nil {
		t.Fatal(err)
	}
	<-hung.Ended
}

func TestWait(t *testing.T) {
	cmd := exec.CommandContext(t.Context(), "false")
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	var exit *exec.ExitError
	if err := WaitForGroup(t.Context(), cmd); !errors.As(err, &exit) {
		t.Fatalf("got %v", err)
	}
}
