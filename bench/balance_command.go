// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"os/exec"
	"slices"
	"strings"

	"github.com/hastate/hastate/bench/failover"
	"github.com/hastate/hastate/bench/front"
	"github.com/hastate/hastate/election"
)

const balanceVerb = "balance"

// runBalance is main of the verb balance.
func runBalance(ctx context.Context, args []string, stdout, stderr io.Writer) int {
	fs, details := newFlags("bench "+balanceVerb, stderr), ""
	o, b := failover.Options{Progress: stderr, Profile: election.Lan.Name}, failover.BalanceOptions{}
	fs.StringVar(&b.HAProxy, "haproxy", "haproxy", "HAProxy's program")
	fs.StringVar(&b.LlamaServer, "llama-server", "", "path of llama.cpp's server, to run it below capacity instead of imitated servers")
	fs.BoolVar(&b.Faults, "faults", false, "count the requests that fail during a kill, a hang, restarts and a rollout")
	err := parseWith(fs, args, &o.Hanode, &o.Dir, &details)
	if err == nil {
		b.HAProxy, err = exec.LookPath(b.HAProxy)
	}
	if code, ended := refused(fs.Name(), err, stderr); ended {
		return code
	}
	var failed error
	found, err := compareFunc(func(ctx context.Context, o failover.Options, dir string) (compared, error) {
		self, err := os.Executable()
		if err != nil {
			return compared{}, err
		}
		o.Model = []string{self, front.CachingEngineVerb}
		runs, err := failover.Balance(ctx, o, dir, b)
		if err != nil {
			return compared{}, err
		}
		failed = gateFailures(runs)
		figures := map[string]any{"runs": runs}
		if !b.Faults {
			figures["throughput_vs_primary"] = runs["spread"].PerSecond / runs["primary"].PerSecond
			figures["first_token_vs_haproxy"] = runs["spread"].FirstTokenMs / runs["haproxy"].FirstTokenMs
		}
		if batch, ok := runs[failover.OverloadBatch]; ok {
			got, limit := runs[failover.OverloadOther].FirstTokenMs, failover.OverloadLimitMs(runs)
			figures["overload_first_token_ms"], figures["overload_first_token_limit_ms"], figures["overload_requests_per_second"] = got, limit, batch.PerSecond
			if got > limit {
				failed = errors.Join(failed, fmt.Errorf("beside a batch, the first token took %.0f ms, more than %.0f ms", got, limit))
			}
		}
		return compared{figures: figures}, writeDetails(details, runs)
	}).inScratch(ctx, o)
	if err == nil {
		err = errors.Join(json.NewEncoder(stdout).Encode(found.figures), failed)
	}
	if err != nil {
		fmt.Fprintf(stderr, "%s: %v\n", fs.Name(), err)
		return 1
	}
	return 0
}

// gateFailures names the runs in which a request through a gate failed. HAProxy's failures are only reported.
func gateFailures(runs map[string]failover.Served) error {
	var errs []error
	for _, name := range slices.Sorted(maps.Keys(runs)) {
		if run := runs[name]; run.Failed > 0 && !strings.HasPrefix(name, "haproxy") {
			errs = append(errs, fmt.Errorf("%s: %d requests failed, the first with: %s", name, run.Failed, run.FirstError))
		}
	}
	return errors.Join(errs...)
}
