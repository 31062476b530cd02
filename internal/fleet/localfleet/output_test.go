// SPDX-License-Identifier: Apache-2.0

//go:build linux

package localfleet

import (
	"log/slog"
	"slices"
	"testing"
)

func TestExitWatcher_ReportsWhyAServerExited(t *testing.T) {
	var reasons []string
	log := slog.New(slog.NewTextHandler(exitWatcher(func(reason string) { reasons = append(reasons, reason) }), nil))
	const reason = `terminated with exit code 3 (Could not import module "ap".); restarting at 12:00:01 UTC`
	log.Warn("a peer is unreachable", "reason", "it timed out")
	log.Warn("the model server exited", "node", "n1", "reason", reason)
	if !slices.Equal(reasons, []string{reason}) {
		t.Errorf("got %q", reasons)
	}
}

func TestLastError_SkipsThePointerToTheHelp(t *testing.T) {
	const cause = `hanode: model server: exec: "uvicron": executable file not found in $PATH`
	for _, tail := range []string{cause, "starting\n" + cause + "\n", cause + "\nSee 'hanode run --help'.\n"} {
		if got := lastError(tail); got != cause {
			t.Errorf("%q: got %q", tail, got)
		}
	}
}

func TestExitCause(t *testing.T) {
	first := exitCause("exit code 2 after 15ms: no such flag; restarting at 12:00:02 UTC")
	again := exitCause("exit code 2 after 1.5s: no such flag, 5 times within 10m0s: crash loop")
	if first != again || first == exitCause("exit code 2 after 15ms: out of memory") {
		t.Errorf("got %q and %q", first, again)
	}
}
