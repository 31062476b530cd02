// SPDX-License-Identifier: Apache-2.0

package child

import (
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"
)

func newCheck(dir, script string) *StartCheck {
	return NewStartCheck([]string{"sh", "-c", "cd \"$0\"; " + script, dir}, dir, slog.New(slog.DiscardHandler))
}

func expectFailure(t *testing.T, c *StartCheck, want string) {
	t.Helper()
	if got := c.Now(t.Context()); !strings.Contains(got, want) || (got == "") != (want == "") || got != c.Failure() {
		t.Fatalf("got %q, want %q", got, want)
	}
}

func TestNow_QuotesTheCauseUntilItPasses(t *testing.T) {
	dir := t.TempDir()
	c := newCheck(dir, `[ -e fixed ] || { touch fixed; printf 'Driver/library\n\033version mismatch' >&2; exit 18; }`)
	expectFailure(t, c, "fails with exit status 18: Driver/library")
	if strings.ContainsAny(c.Failure(), "\n\033") {
		t.Errorf("it has control characters: %q", c.Failure())
	}
	expectFailure(t, c, "")
	expectFailure(t, NewStartCheck([]string{"/no/such/program"}, dir, slog.New(slog.DiscardHandler)), "cannot run")
	expectFailure(t, nil, "")
}

func TestNow_NamesTheProgramOfAScript(t *testing.T) {
	for script, want := range map[string]string{
		"false":                        "false",
		"KEY=secret /bin/false -d 0":   "false",
		"echo driver mismatch; exit 1": "echo",
		"KEY='a secret' false":         "sh",
	} {
		c := NewStartCheck([]string{"/bin/sh", "-c", script}, t.TempDir(), slog.New(slog.DiscardHandler))
		expectFailure(t, c, "its check ("+want+") fails")
	}
}

func TestNow_NeverRunsTwiceAtOnce(t *testing.T) {
	dir := t.TempDir()
	const script = "mkdir running && sleep 0.05 && rmdir running"
	// The second is that of the node's next process.
	checks := []*StartCheck{newCheck(dir, script), newCheck(dir, script)}
	var callers sync.WaitGroup
	for i := range 8 {
		callers.Go(func() {
			if failure := checks[i%2].Now(t.Context()); failure != "" {
				t.Error(failure)
			}
		})
	}
	callers.Wait()
}

func TestNow_StartsNoneBesideOneThatSurvivesItsKill(t *testing.T) {
	dir := t.TempDir()
	// A process outside the group stands in for one that is stuck in the kernel.
	c := newCheck(dir, "echo >>starts; setsid sh -c 'while [ -e starts ]; do sleep 0.05; done' & wait")
	c.timeout = 2 * time.Second
	expectFailure(t, c, "has not finished within")
	c.timeout = 200 * time.Millisecond
	expectFailure(t, c, "cannot be killed")
	if starts, _ := os.ReadFile(filepath.Join(dir, "starts")); len(starts) != 1 {
		t.Errorf("it has started %d times", len(starts))
	}
}

func TestNow_PassesAlthoughItLeavesADaemon(t *testing.T) {
	c := newCheck(t.TempDir(), "[ -e daemon ] || { touch daemon; while [ -e daemon ]; do sleep 0.05; done & }")
	expectFailure(t, c, "")
	expectFailure(t, c, "")
}
