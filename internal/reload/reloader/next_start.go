// SPDX-License-Identifier: Apache-2.0

//go:build linux

package reloader

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"github.com/hastate/hastate/internal/base/input"
	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/engine/child"
	"github.com/hastate/hastate/internal/hanode/config"
	"github.com/hastate/hastate/internal/status/problem"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// nextStartEvery is how often a node looks whether the files of its next start have changed.
const nextStartEvery = 10 * time.Second

// Problems implements node.Config.ProblemDetails.
func (r *Reloader) Problems() (problems []*pb.Problem) {
	if why := r.nextStart.Load(); why != nil {
		problems = append(problems, problem.New(problem.RestartWouldFail, problem.Subject{},
			"it would not start again, as after a reboot: %s", *why).Proto())
	}
	for _, p := range r.serverProblems() {
		problems = append(problems, p.Proto())
	}
	return problems
}

// Warnings implements node.Config.Warnings.
func (r *Reloader) Warnings() []string {
	if r.node.Load() == nil || r.server == nil || !r.server.AwaitsConfinement() {
		return nil
	}
	advice := "restart that node"
	if r.options.InFleet() {
		advice = fmt.Sprintf("run 'hactl restart %s'", groupOf(r.options))
	}
	return []string{fmt.Sprintf("the model server of %s can read its node's key until it restarts: %s",
		r.options.NodeID, advice)}
}

// watchNextStart has the binary on disk check the configuration on disk, whenever one of them or
// the server's program has changed. It does so only in the packaged units, whose next command line
// is known.
func (r *Reloader) watchNextStart(ctx context.Context) {
	file := os.Args[len(os.Args)-1]
	if !strings.HasSuffix(strings.Join(os.Args, " "), " run --config "+file) ||
		!strings.HasPrefix(file, config.Dir+"/") {
		return
	}
	patterns := []string{r.Executable, config.Dir + "/*", filepath.Dir(file) + "/*"}
	if _, program := child.Unwrap(r.options.Child.Command); len(program) > 0 {
		path, _ := exec.LookPath(program[0]) // "" matches nothing
		patterns = append(patterns, path)
	}

	checked := fingerprint(patterns)
	for retry.Sleep(ctx, nextStartEvery) == nil {
		current := fingerprint(patterns)
		_, err := os.Stat(InstallDir)
		installing := err == nil
		// The remedy for a failure may be in a file that is not watched.
		if installing || current == checked && r.nextStart.Load() == nil {
			continue
		}
		if why, known := r.tryStart(ctx, file); known {
			checked = current
			r.nextStart.Store(why)
		}
	}
}

// fingerprint changes whenever a file that matches a pattern does.
func fingerprint(patterns []string) string {
	var text strings.Builder
	for _, pattern := range patterns {
		paths, _ := filepath.Glob(pattern) // a malformed pattern matches nothing
		for _, path := range paths {
			var stat syscall.Stat_t
			err := syscall.Stat(path, &stat)
			fmt.Fprintln(&text, path, err, stat.Ino, stat.Ctim)
		}
	}
	return text.String()
}

// tryStart returns why the node would not start with a file, or nil. known is false if the check
// has not finished.
func (r *Reloader) tryStart(ctx context.Context, file string) (why *string, known bool) {
	const maxReason = 500
	ctx, cancel := context.WithTimeout(ctx, checkTimeout)
	defer cancel()
	cmd := exec.CommandContext(ctx, r.Executable, "config", "check", "--config", file)
	cmd.Env = r.Environ
	output, err := cmd.CombinedOutput()
	if err == nil || ctx.Err() != nil {
		return nil, err == nil
	}
	for line := range strings.SplitSeq(string(output), "\n") {
		if reason, ok := strings.CutPrefix(line, "hanode: "); ok && !strings.HasPrefix(reason, "warning:") {
			return new(input.Clean(reason, maxReason)), true
		}
	}
	return new(r.Executable + ": " + err.Error()), true
}
