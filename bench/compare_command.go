// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/exec"
	"text/tabwriter"
	"time"

	"github.com/hastate/hastate/bench/failover"
	"github.com/hastate/hastate/bench/front"
	"github.com/hastate/hastate/election"
)

// firstTokenVerb measures what warming gains after a failover, fallbackVerb what a fallback does.
const firstTokenVerb, fallbackVerb = "first-token", "fallback"

// compared is the result of a verb that measures a route with and without a feature.
type compared struct {
	cases []failover.Comparison
	// figures go into the line of JSON beside the cases, details into the -details file.
	figures map[string]any
	details any
}

type compareFunc func(ctx context.Context, o failover.Options, dir string) (compared, error)

// runFirstToken is main of the verb first-token.
func runFirstToken(ctx context.Context, args []string, stdout, stderr io.Writer) int {
	fs := newFlags("bench "+firstTokenVerb, stderr)
	server := fs.String("llama-server", "llama-server", "llama.cpp's server program")
	prefill := fs.Duration("prefill", 2*time.Second, "least time that the primary needs to read a prompt")
	return runComparison(ctx, fs, args, 3, stdout, func(ctx context.Context, o failover.Options, dir string) (compared, error) {
		path, err := exec.LookPath(*server)
		if err != nil {
			return compared{}, fmt.Errorf("%w: use make bench-first-token, or give its path with -llama-server", err)
		}
		o.Model = []string{path}
		found, err := failover.FirstToken(ctx, o, dir, *prefill)
		if err != nil {
			return compared{}, err
		}
		took, primary, standby := failover.Median(found.PrefillMs), failover.Median(found.PrimaryCPU), failover.Median(found.StandbyCPU)
		fmt.Fprintf(stderr, "A prompt of %d tokens takes %.0f ms. It costs the primary %.2f processor seconds, and warming costs the standby %.2f.\n",
			found.PromptTokens, took, primary, standby)
		return compared{found.Cases, map[string]any{
			"prompt_tokens": found.PromptTokens, "prefill_ms": took, "primary_cpu_seconds": primary, "standby_cpu_seconds": standby,
		}, found}, nil
	})
}

// runFallback is main of the verb fallback.
func runFallback(ctx context.Context, args []string, stdout, stderr io.Writer) int {
	return runComparison(ctx, newFlags("bench "+fallbackVerb, stderr), args, 9, stdout, func(ctx context.Context, o failover.Options, dir string) (compared, error) {
		self, err := os.Executable()
		if err != nil {
			return compared{}, err
		}
		o.Model = []string{self, front.EngineVerb}
		found, err := failover.Fallback(ctx, o, dir)
		return compared{found, map[string]any{}, found}, err
	})
}

// runComparison adds the common flags to fs, measures, and returns the exit code.
func runComparison(ctx context.Context, fs *flag.FlagSet, args []string, rounds int, stdout io.Writer, measure compareFunc) int {
	o, details := failover.Options{Progress: fs.Output()}, ""
	fs.IntVar(&o.Rounds, "rounds", rounds, "how often each case is measured")
	fs.StringVar(&o.Profile, "profile", election.Lan.Name, "timeouts of the nodes")
	err := parseWith(fs, args, &o.Hanode, &o.Dir, &details)
	if err == nil {
		_, err = election.ProfileByName(o.Profile)
	}
	if err == nil && (o.Rounds < 1 || o.Rounds > failover.MaxRounds) {
		err = fmt.Errorf("%d rounds: use 1 to %d", o.Rounds, failover.MaxRounds)
	}
	if code, ended := refused(fs.Name(), err, fs.Output()); ended {
		return code
	}
	found, err := measure.inScratch(ctx, o)
	if err == nil {
		err = errors.Join(found.print(stdout, fs.Output()), writeDetails(details, found.details))
	}
	if err != nil {
		fmt.Fprintf(fs.Output(), "%s: %v\n", fs.Name(), err)
		return 1
	}
	return 0
}

// inScratch builds hanode if necessary, and measures in a temporary directory.
func (measure compareFunc) inScratch(ctx context.Context, o failover.Options) (compared, error) {
	done, err := hanodeFor(ctx, &o)
	if err != nil {
		return compared{}, err
	}
	defer done()
	dir, err := os.MkdirTemp(o.Dir, "hastate-bench-")
	if err != nil {
		return compared{}, fmt.Errorf("create a directory for the data: %w: choose another with -dir", err)
	}
	found, err := measure(ctx, o, dir)
	return found, errors.Join(err, os.RemoveAll(dir))
}

// print writes a table to stderr and a line of JSON to stdout.
func (c compared) print(stdout, stderr io.Writer) error {
	t := tabwriter.NewWriter(stderr, 0, 0, 2, ' ', tabwriter.AlignRight)
	fmt.Fprintln(t, "case\tn\tp50 with\twithout ms\tratio\t")
	for _, found := range c.cases {
		with, without := failover.Median(found.WithMs), failover.Median(found.WithoutMs)
		fmt.Fprintf(t, "%s\t%d\t%.0f\t%.0f\t%.3f\t\n", found.Case, len(found.WithMs), with, without, with/without)
		c.figures[found.Case] = map[string]float64{"with_ms": with, "without_ms": without, "ratio": with / without}
	}
	return errors.Join(t.Flush(), json.NewEncoder(stdout).Encode(c.figures))
}
