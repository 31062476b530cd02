// SPDX-License-Identifier: Apache-2.0

package apply

import (
	"context"
	"fmt"
	"maps"
	"os/exec"
	"reflect"
	"slices"
	"strconv"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/hastate/hastate/internal/base/input"
	"github.com/hastate/hastate/internal/fleet/provision"
)

// maxCommits is how many commits of the fleet file are searched, and remembered.
const maxCommits = 200

// applied describes the fleet file of the last run.
type applied struct {
	// File is its text.
	File string `json:"fleet_file"`
	// By is the operator who first applied File.
	By string `json:"by"`
	// Committed is set if File is in a commit.
	Committed bool `json:"committed,omitempty"`
	// Older are the commits of the fleet file that File comes after. One of them may have the same
	// text, if a change has been reverted since.
	Older []string `json:"older_commits,omitempty"`
}

// checkout is the history of a directory's fleet file in Git. It has no commits without Git.
type checkout struct {
	dir string
	// commits are those that have changed the file, newest first.
	commits []string
}

func readCheckout(ctx context.Context, dir string) checkout {
	c := checkout{dir: dir}
	c.commits = strings.Fields(c.git(ctx, "rev-list", "--full-history", "--topo-order",
		"--max-count="+strconv.Itoa(maxCommits), "HEAD", "--", provision.FleetFile))
	return c
}

// git returns the output of a command, which is empty if it fails.
func (c checkout) git(ctx context.Context, args ...string) string {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	output, _ := exec.CommandContext(ctx, "git", append([]string{"-C", c.dir}, args...)...).Output()
	return string(output)
}

// has reports whether the fleet file of a commit has the settings of a text.
func (c checkout) has(ctx context.Context, commit, text string) bool {
	return sameSettings(c.git(ctx, "show", commit+":./"+provision.FleetFile), text)
}

// follows reports whether the checkout has the commit of an applied file, or one that stands for it,
// as after a squash merge.
func (c checkout) follows(ctx context.Context, last applied) bool {
	return slices.ContainsFunc(c.commits, func(commit string) bool {
		return !slices.Contains(last.Older, commit) && c.has(ctx, commit, last.File)
	})
}

// applying returns the record after an operator has applied a text from the checkout.
func (c checkout) applying(ctx context.Context, last applied, text, operator string) applied {
	next := applied{File: text, By: operator, Older: c.commits}
	if len(c.commits) > 0 && c.has(ctx, c.commits[0], text) {
		next.Committed = true
		next.Older = c.commits[1:]
	}
	if !sameSettings(last.File, text) {
		return next
	}

	// The same settings may come from an older checkout, which must not turn the record back.
	isKnown := func(commit string) bool { return slices.Contains(last.Older, commit) }
	older := slices.Concat(slices.DeleteFunc(slices.Clone(next.Older), isKnown), last.Older)
	last.Older = older[:min(len(older), maxCommits)]
	last.Committed = last.Committed || next.Committed
	return last
}

func (a applied) equal(other applied) bool {
	return a.File == other.File && a.Committed == other.Committed && slices.Equal(a.Older, other.Older)
}

// checkFleetFile refuses a fleet file unless it is known to come after the one that was applied last.
func (c *Copy) checkFleetFile(ctx context.Context, r *Run, last applied, purpose Purpose) error {
	if purpose != ToApply || r.Overwrite || last.File == "" || sameSettings(last.File, c.dir.FleetText) {
		return nil
	}
	own := readCheckout(ctx, c.dir.Path())
	// Without commits to compare, the file is taken for an edit of the one that the directory had.
	commitsDecide := last.Committed && len(own.commits) > 0
	if !commitsDecide && sameSettings(c.record.Base, last.File) || own.follows(ctx, last) {
		return nil
	}

	advice := "pull the commit that was applied last, with its history (fetch-depth: 0), and make your change there"
	if len(own.commits) == 0 || !last.Committed {
		advice = "get the file that was applied last, run 'hactl login' with it, and then make your change"
	}
	cause := fmt.Errorf("this %s is older than the fleet, or has diverged: it would undo what %s has applied",
		provision.FleetFile, last.By)
	// The values stay out of the message, because they may be secrets.
	if keys := differingKeys("", parseSettings(last.File), parseSettings(c.dir.FleetText)); len(keys) > 0 {
		cause = fmt.Errorf("%w, which differs in %s", cause, strings.Join(keys, ", "))
	}
	return Error{
		Cause:  cause,
		Advice: "nothing was done: " + advice + "; if you mean to replace that file, add --overwrite",
	}
}

// parseSettings returns the top-level keys of a fleet file, or none if it is invalid.
func parseSettings(text string) (settings map[string]any) {
	_ = yaml.Unmarshal(input.Text([]byte(text)), &settings) // the plan reports an invalid file
	return settings
}

// differingKeys returns the paths of the keys whose values differ between two blocks, each after a prefix.
func differingKeys(prefix string, a, b map[string]any) (paths []string) {
	keys := slices.AppendSeq(slices.Collect(maps.Keys(a)), maps.Keys(b))
	slices.Sort(keys)
	for _, key := range slices.Compact(keys) {
		blockInA, isBlockInA := a[key].(map[string]any)
		blockInB, isBlockInB := b[key].(map[string]any)
		switch {
		case isBlockInA && isBlockInB:
			paths = append(paths, differingKeys(prefix+key+".", blockInA, blockInB)...)
		case !reflect.DeepEqual(a[key], b[key]):
			paths = append(paths, prefix+key)
		}
	}
	return paths
}

// sameSettings reports whether two fleet files differ only in comments, empty lines and line ends.
func sameSettings(a, b string) bool {
	significant := func(text string) (lines []string) {
		for line := range strings.Lines(string(input.Text([]byte(text)))) {
			if trimmed := strings.TrimSpace(line); trimmed != "" && !strings.HasPrefix(trimmed, "#") {
				lines = append(lines, strings.TrimRight(line, " \t\r\n"))
			}
		}
		return lines
	}
	return slices.Equal(significant(a), significant(b))
}
