// SPDX-License-Identifier: Apache-2.0

package apply

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"os/exec"
	"slices"
	"strings"

	"github.com/hastate/hastate/internal/base/input"
	"github.com/hastate/hastate/internal/fleet/provision"
)

// maxCommits is how many versions of the fleet file are searched in Git.
const maxCommits = "200"

// checkFleetFile refuses a fleet file unless it is known to include the one that was applied last.
func (c *Copy) checkFleetFile(ctx context.Context, r *Run, last applied, purpose Purpose) error {
	if purpose != ToApply || r.Overwrite || last.File == "" {
		return nil
	}
	undone := undoneLines(c.record.Base, last, c.dir.FleetText)
	if len(undone) == 0 || isInGitHistory(ctx, c.dir.Path(), last.File) {
		return nil
	}
	return Error{
		Cause: fmt.Errorf("this %s is older than the fleet, or has diverged: it would undo what %s has applied:\n%s",
			provision.FleetFile, last.By, strings.Join(undone, "\n")),
		Advice: "nothing was done: pull the file that was applied last, with its Git history, and make your change " +
			"there; if you mean to undo that, add --overwrite",
	}
}

// settingLines counts the lines of a fleet file, except comments and empty ones.
func settingLines(text string) map[string]int {
	counts := map[string]int{}
	for line := range strings.Lines(string(input.Text([]byte(text)))) {
		if trimmed := strings.TrimSpace(line); trimmed != "" && !strings.HasPrefix(trimmed, "#") {
			counts[strings.TrimRight(line, " \t\r\n")]++
		}
	}
	return counts
}

// sameSettings reports whether two fleet files differ only in comments, empty lines and line ends.
func sameSettings(a, b string) bool {
	significant := func(text string) (lines []string) {
		for line := range strings.Lines(string(input.Text([]byte(text)))) {
			lines = slices.AppendSeq(lines, maps.Keys(settingLines(line)))
		}
		return lines
	}
	return slices.Equal(significant(a), significant(b))
}

// undoneLines describes what the fleet has changed since base, and local lacks. Without a base, as
// in a fresh clone, every line counts as such a change, and so does what the last run has removed.
func undoneLines(base string, last applied, local string) (undone []string) {
	current := settingLines(last.File)
	own := settingLines(local)
	addedSince := settingLines(base)
	removedSince := settingLines(cmp.Or(base, last.Previous))

	for _, line := range slices.Sorted(maps.Keys(current)) {
		if current[line] > addedSince[line] && own[line] < current[line] {
			undone = append(undone, "the fleet has another "+keyOf(line))
		}
	}
	for _, line := range slices.Sorted(maps.Keys(removedSince)) {
		if current[line] < removedSince[line] && own[line] > current[line] {
			undone = append(undone, "the fleet no longer has this "+keyOf(line))
		}
	}
	return slices.Compact(undone)
}

// keyOf names a line without its value, which may be a secret.
func keyOf(line string) string {
	key, _, found := strings.Cut(strings.TrimSpace(line), ":")
	if !found || strings.ContainsAny(key, " =") {
		return "line in a list or a command"
	}
	return fmt.Sprintf("line %q", key+": ...")
}

// isInGitHistory reports whether the directory's checkout descends from a commit with this fleet file.
func isInGitHistory(ctx context.Context, dir, text string) bool {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	git := func(args ...string) string {
		output, _ := exec.CommandContext(ctx, "git", append([]string{"-C", dir}, args...)...).Output()
		return string(output) // it is empty without Git
	}
	commits := git("rev-list", "--full-history", "--max-count="+maxCommits, "HEAD", "--", provision.FleetFile)
	return slices.ContainsFunc(strings.Fields(commits), func(commit string) bool {
		return sameSettings(git("show", commit+":./"+provision.FleetFile), text)
	})
}
