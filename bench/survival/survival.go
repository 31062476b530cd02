// SPDX-License-Identifier: Apache-2.0

// Package survival counts the requests that stock SDKs lose during faults, with a lone model server,
// HAProxy, two routers and hastate. docs/performance.md describes the method.
package survival

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"github.com/hastate/hastate/bench/failover"
	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/testutil/gguf"
)

const (
	// The clients send for at least leadTime before a fault, and for at least faultWindow from its start.
	leadTime, faultWindow = 3 * time.Second, 11 * time.Second
	trialTimeout          = 6 * time.Minute
	pollInterval          = 50 * time.Millisecond

	modelName = "tiny:v1"
)

// Options configure Run. All fields but VLLM are required.
type Options struct {
	// These are paths of programs. Hanode is built with the tag chaos, and Bench has ServerVerb.
	Hanode, Hactl, HAProxy, LlamaServer, NodeJS, Bench string
	// Clients is the path of testcluster/clients/survival.js.
	Clients string
	// Routers is a Python environment for package routers.
	Routers string
	// VLLM takes the place of LlamaServer.
	VLLM *failover.ScriptedVLLM
	// Setups are some of SetupNames.
	Setups []string
	// Dir is an empty directory for data and logs.
	Dir      string
	Faults   []Fault
	Rounds   int
	Progress io.Writer
}

func (o *Options) preset() string {
	if o.VLLM != nil {
		return "vllm"
	}
	return "llamacpp"
}

func (o *Options) model() string { return filepath.Join(o.Dir, "scripted.gguf") }

// Run puts every setup through every fault.
func Run(ctx context.Context, o *Options) (Results, error) {
	if err := os.WriteFile(o.model(), gguf.Scripted(), 0o600); err != nil {
		return nil, err
	}
	unix.Sync() // the build's writes must not delay the Raft logs
	var all Results
	for round := 1; round <= o.Rounds; round++ {
		for _, f := range o.Faults {
			results, err := trial(ctx, o, f, filepath.Join(o.Dir, fmt.Sprint(f.Name, round)))
			if err != nil {
				return all, fmt.Errorf("%s, round %d: %w", f.Name, round, err)
			}
			for _, r := range results {
				fmt.Fprintf(o.Progress, "round %d  %-14s %-11s %2d of %d failed, %d retried, longest pause %.0f ms  %s\n",
					round, r.Fault, r.Setup, r.Failed, r.Requests, r.Retried, r.PauseMs, r.FirstError)
			}
			all = append(all, results...)
		}
	}
	return all, nil
}

// trial starts fresh deployments and injects the fault into all at once, so that they share the machine's noise.
func trial(ctx context.Context, o *Options, f Fault, dir string) (_ Results, err error) {
	ctx, cancel := context.WithTimeout(ctx, trialTimeout)
	defer cancel()
	var all []*deployment
	for _, name := range o.Setups {
		all = append(all, &deployment{setup: setupOf(name), o: o, dir: filepath.Join(dir, name), controlled: f.needsControl})
	}
	each := func(do func(*deployment, context.Context) error) error {
		g, ctx := errgroup.WithContext(ctx)
		for _, d := range all {
			g.Go(func() error {
				if err := do(d, ctx); err != nil {
					return fmt.Errorf("%s: %w", d.name, err)
				}
				return nil
			})
		}
		return g.Wait()
	}
	defer func() { err = errors.Join(err, each((*deployment).stop)) }()
	if err := each((*deployment).start); err != nil {
		return nil, err
	}
	output, err := withClients(ctx, o, all, func() error {
		// The random part makes each round interrupt other requests of the mix.
		if err := retry.Sleep(ctx, leadTime+rand.N(leadTime/2)); err != nil {
			return err
		}
		end := time.Now().Add(faultWindow)
		if err := each(f.inject); err != nil {
			return err
		}
		return retry.Sleep(ctx, time.Until(end))
	})
	if err != nil {
		return nil, err
	}
	if err := os.WriteFile(filepath.Join(dir, "requests.jsonl"), []byte(output), 0o600); err != nil {
		return nil, err
	}
	return tally(f.Name, o.Setups, output)
}
