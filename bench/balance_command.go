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
	"path/filepath"
	"slices"
	"strings"

	"github.com/hastate/hastate/bench/failover"
	"github.com/hastate/hastate/bench/front"
	"github.com/hastate/hastate/election"
)

const balanceVerb = "balance"

// minThroughput is the least throughput under overload, relative to the baseline.
const minThroughput = 0.95

// balancePlan is the parsed command line.
type balancePlan struct {
	failover.BalanceOptions
	baseline, vllmEnv, scripted, details string
	// missed is what the results should not have shown.
	missed error
}

// runBalance is main of the verb balance.
func runBalance(ctx context.Context, args []string, stdout, stderr io.Writer) int {
	fs := newFlags("bench "+balanceVerb, stderr)
	o, p := failover.Options{Progress: stderr, Profile: election.Lan.Name}, balancePlan{}
	fs.StringVar(&p.HAProxy, "haproxy", "haproxy", "HAProxy's program")
	fs.StringVar(&p.LlamaServer, "llama-server", "", "path of llama.cpp's server, to run it below capacity instead of imitated servers")
	fs.BoolVar(&p.Faults, "faults", false, "count the requests that fail during a kill, a hang, restarts and a rollout")
	fs.BoolVar(&p.Overload, "overload", false, "run only the overload scene: one client beside another's batch")
	fs.StringVar(&p.baseline, "baseline", "", "another hanode, whose throughput in the overload scene is the reference")
	fs.StringVar(&p.vllmEnv, "vllm-env", "", "Python environment with vLLM, to run the overload scene on its scheduler")
	fs.StringVar(&p.scripted, "scripted", "../testcluster/scripted", "directory of the scripted vLLM")
	err := parseWith(fs, args, &o.Hanode, &o.Dir, &p.details)
	switch p.Overload = p.Overload || p.vllmEnv != ""; {
	case err != nil:
	case (p.Overload || p.baseline != "") && (p.Faults || p.LlamaServer != ""):
		err = errors.New("-faults and -llama-server have no overload scene")
	case !p.Overload:
		p.HAProxy, err = exec.LookPath(p.HAProxy)
	}
	if err == nil && p.baseline != "" {
		p.baseline, err = exec.LookPath(p.baseline)
	}
	if code, ended := refused(fs.Name(), err, stderr); ended {
		return code
	}
	found, err := compareFunc(p.run).inScratch(ctx, o)
	if err == nil {
		err = errors.Join(json.NewEncoder(stdout).Encode(found.figures), p.missed)
	}
	if err != nil {
		fmt.Fprintf(stderr, "%s: %v\n", fs.Name(), err)
		return 1
	}
	return 0
}

func (p *balancePlan) run(ctx context.Context, o failover.Options, dir string) (_ compared, err error) {
	self, err := os.Executable()
	if err != nil {
		return compared{}, err
	}
	o.Model = []string{self, front.CachingEngineVerb}
	if p.vllmEnv != "" {
		if p.VLLM, err = failover.StartScriptedVLLM(ctx, p.vllmEnv, p.scripted, dir); err != nil {
			return compared{}, err
		}
		defer func() { err = errors.Join(err, p.VLLM.Stop()) }()
	}
	runs, err := failover.Balance(ctx, o, dir, p.BalanceOptions)
	if err != nil {
		return compared{}, err
	}
	p.missed = gateFailures(runs)
	figures := map[string]any{"runs": runs}
	if !p.Faults && !p.Overload {
		figures["throughput_vs_primary"] = runs["spread"].PerSecond / runs["primary"].PerSecond
		figures["first_token_vs_haproxy"] = runs["spread"].FirstTokenMs / runs["haproxy"].FirstTokenMs
	}
	if batch, ok := runs[failover.OverloadBatch]; ok {
		got, limit := runs[failover.OverloadOther].FirstTokenMs, failover.OverloadLimitMs(runs)
		figures["overload_first_token_ms"], figures["overload_first_token_limit_ms"], figures["overload_requests_per_second"] = got, limit, batch.PerSecond
		if got > limit {
			p.missed = errors.Join(p.missed, fmt.Errorf("beside a batch, the first token took %.0f ms, more than %.0f ms", got, limit))
		}
	}
	if p.baseline != "" {
		base, err := p.runBaseline(ctx, o, filepath.Join(dir, "baseline"))
		if err != nil {
			return compared{}, err
		}
		ratio := overloadThroughput(runs) / overloadThroughput(base)
		if figures["baseline_runs"], figures["overload_throughput_vs_baseline"] = base, ratio; ratio < minThroughput {
			p.missed = errors.Join(p.missed, fmt.Errorf("under overload, the throughput is %.2f of the baseline's, less than %v", ratio, minThroughput))
		}
	}
	return compared{figures: figures}, writeDetails(p.details, runs)
}

func (p *balancePlan) runBaseline(ctx context.Context, o failover.Options, dir string) (map[string]failover.Served, error) {
	if err := os.Mkdir(dir, 0o700); err != nil {
		return nil, err
	}
	fmt.Fprintln(o.Progress, "With", p.baseline)
	o.Hanode = p.baseline
	return failover.Balance(ctx, o, dir, failover.BalanceOptions{Overload: true, VLLM: p.VLLM})
}

func overloadThroughput(runs map[string]failover.Served) float64 {
	return runs[failover.OverloadBatch].PerSecond + runs[failover.OverloadOther].PerSecond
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
