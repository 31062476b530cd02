// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"slices"
	"strings"

	"github.com/hastate/hastate/bench/failover"
	"github.com/hastate/hastate/bench/survival"
)

const survivalVerb = "survival"

// survivalPlan is the parsed command line.
type survivalPlan struct {
	survival.Options
	chart, details    string
	keep              bool
	vllmEnv, scripted string
}

// runSurvival is main of the verb survival.
func runSurvival(ctx context.Context, args []string, stdout, stderr io.Writer) int {
	p, err := parseSurvival(args, stderr)
	if code, ended := refused("bench "+survivalVerb, err, stderr); ended {
		return code
	}
	if err := p.run(ctx, stdout); err != nil {
		fmt.Fprintf(stderr, "bench %s: %v\n", survivalVerb, err)
		return 1
	}
	return 0
}

func parseSurvival(args []string, stderr io.Writer) (p survivalPlan, err error) {
	var names []string
	for _, f := range survival.Faults {
		names = append(names, f.Name)
	}
	fs := newFlags("bench "+survivalVerb, stderr)
	faults := fs.String("faults", strings.Join(names, ","), "faults to inject")
	setups := fs.String("setups", strings.Join(survival.SetupNames(), ","), "deployments to compare")
	fs.StringVar(&p.Routers, "routers", "bin/routers", "Python environment with bench/routers/requirements.txt")
	fs.StringVar(&p.vllmEnv, "vllm-env", "", "Python environment with vLLM, which then replaces llama.cpp")
	fs.StringVar(&p.scripted, "scripted", "testcluster/scripted", "directory of vLLM's scripted model")
	fs.IntVar(&p.Rounds, "rounds", 3, "how often each fault is injected")
	fs.StringVar(&p.chart, "chart", "", "file for the chart, as SVG")
	fs.BoolVar(&p.keep, "keep", false, "keep the logs of a successful run too")
	fs.StringVar(&p.Hactl, "hactl", "hactl", "program that writes the init settings")
	fs.StringVar(&p.HAProxy, "haproxy", "haproxy", "HAProxy's program, 2.6 or later")
	fs.StringVar(&p.LlamaServer, "llama-server", "llama-server", "llama.cpp's server program")
	fs.StringVar(&p.NodeJS, "nodejs", "node", "Node.js program")
	fs.StringVar(&p.Clients, "clients", "testcluster/clients/survival.js", "script that runs the SDKs")
	if err := parseWith(fs, args, &p.Hanode, &p.Dir, &p.details); err != nil {
		return p, err
	}
	for name := range strings.SplitSeq(*faults, ",") {
		i := slices.Index(names, strings.TrimSpace(name))
		if i < 0 {
			return p, fmt.Errorf("unknown fault %q: use %s", name, strings.Join(names, ", "))
		}
		p.Faults = append(p.Faults, survival.Faults[i])
	}
	for name := range strings.SplitSeq(*setups, ",") {
		if !slices.Contains(survival.SetupNames(), name) || slices.Contains(p.Setups, name) {
			return p, fmt.Errorf("unknown or repeated setup %q: use %s", name, strings.Join(survival.SetupNames(), ", "))
		}
		p.Setups = append(p.Setups, name)
	}
	if p.Rounds < 1 || p.Rounds > 1000 {
		return p, fmt.Errorf("%d rounds: use 1 to 1000", p.Rounds)
	}
	if p.Hanode == "" {
		return p, errors.New("-hanode must name a build with the tag chaos: use make bench-survival")
	}
	for _, program := range []*string{&p.Hanode, &p.Hactl, &p.HAProxy, &p.LlamaServer, &p.NodeJS} {
		if *program, err = exec.LookPath(*program); err != nil {
			return p, fmt.Errorf("%w: install it, or give its path (see -help)", err)
		}
	}
	p.Progress = stderr
	p.Bench, err = os.Executable()
	return p, err
}

func (p *survivalPlan) run(ctx context.Context, stdout io.Writer) (err error) {
	if p.Dir, err = os.MkdirTemp(p.Dir, "hastate-survival-"); err != nil {
		return err
	}
	if p.vllmEnv != "" {
		if p.VLLM, err = failover.StartScriptedVLLM(ctx, p.vllmEnv, p.scripted, p.Dir, "SCRIPT_STEP_SECONDS=0.05"); err != nil {
			return err
		}
		defer func() { err = errors.Join(err, p.VLLM.Stop()) }()
	}
	results, err := survival.Run(ctx, &p.Options)
	if err == nil {
		results.WriteTable(p.Progress)
		err = errors.Join(results.Check(), writeDetails(p.details, results), json.NewEncoder(stdout).Encode(map[string]any{"runs": results.Totals()}))
		if p.chart != "" {
			err = errors.Join(err, os.WriteFile(p.chart, results.Chart(), 0o644))
		}
	}
	if err != nil || p.keep {
		fmt.Fprintln(p.Progress, "The logs are in", p.Dir)
		return err
	}
	return os.RemoveAll(p.Dir)
}
