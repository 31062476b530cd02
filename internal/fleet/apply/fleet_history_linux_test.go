// SPDX-License-Identifier: Apache-2.0

package apply

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/hastate/hastate/internal/fleet/provision"
)

func TestFleetFile_GoesByTheOrderOfCommits(t *testing.T) {
	dir := t.TempDir()
	git := func(args string) {
		t.Helper()
		cmd := exec.CommandContext(
			t.Context(),
			"git",
			strings.Fields("-c user.name=a -c user.email=a@example.com "+args)...)
		cmd.Dir = dir
		cmd.Env = append(os.Environ(), "GIT_CONFIG_GLOBAL=/dev/null")
		if output, err := cmd.CombinedOutput(); err != nil {
			t.Fatalf("git %s: %v: %s", args, err, output)
		}
	}
	write := func(weights string) {
		must(t, os.WriteFile(filepath.Join(dir, provision.FleetFile), []byte(chatFile(weights, "")), 0o600))
	}
	commit := func(tag, weights string) {
		write(weights)
		git("add " + provision.FleetFile)
		git("commit -qm " + tag)
		git("tag " + tag)
	}
	// The directory stays the same, like that of a CI runner, so it has seen every apply.
	var last applied
	expectApply := func(tag string, want bool) {
		t.Helper()
		if tag != "" {
			git("checkout -qf " + tag)
		}
		opened, err := provision.OpenDirectory(dir)
		must(t, err)
		c := &Copy{dir: opened, record: syncRecord{Base: last.File}}
		if err := c.checkFleetFile(t.Context(), &Run{}, last, ToApply); (err == nil) != want {
			t.Fatalf("at %q: got %v, want it to be applied: %v", tag, err, want)
		}
		if want {
			last = readCheckout(t.Context(), dir).applying(t.Context(), last, opened.FleetText, "ann")
		}
	}

	git("init -q")
	commit("first", "a")
	commit("change", "b")
	commit("revert", "a")
	expectApply("change", true)
	expectApply("first", false)
	expectApply("revert", true)
	expectApply("change", false)
	expectApply("first", true) // it changes nothing
	expectApply("change", false)

	// A change that was reverted before anyone applied it stays reverted too.
	git("checkout -q revert")
	commit("unapplied", "c")
	commit("second-revert", "a")
	expectApply("second-revert", true)
	expectApply("unapplied", false)

	// A branch is applied, and then squashed onto the main line.
	git("checkout -q second-revert")
	commit("branch", "d")
	expectApply("branch", true)
	git("checkout -q second-revert")
	commit("elsewhere", "e")
	expectApply("elsewhere", false)
	commit("squashed", "d")
	commit("later", "f")
	expectApply("later", true)

	// An operator need not commit each step.
	write("g")
	expectApply("", true)
	write("h")
	expectApply("", true)
}

func TestFailedRun_DoesNotCountAsApplied(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t)
		const token = "    env: {TOKEN: {file: token}}\n"
		file := chatFile("v1", "m:v1") + token
		withToken := func(name, value string) *operator {
			o := s.newOperator(name)
			must(t, os.WriteFile(filepath.Join(o.home, "token"), []byte(value), 0o600))
			return o
		}
		withToken("ann", "first").mustApply(file)

		bob := withToken("bob", "second")
		_, err := bob.plan(file, ToRead)
		must(t, err)
		bob.expectRefusal(chatFile("broken", "m:v2")+token, "the model is back on m:v1")
		s.newOperator("ci").mustApply(file)
		expectText(t, s.machines["10.0.0.1"].files["chat-1/node.env"], "TOKEN=first")
		withToken("carol", "first").expectNothingToDo(file)

		bob.mustApply(file)
		withToken("dan", "first").expectRefusal(file, "old value here, which bob replaced")
		s.newOperator("ci").expectNothingToDo(file)
		expectText(t, s.machines["10.0.0.1"].files["chat-1/node.env"], "TOKEN=second")
	})
}
