// SPDX-License-Identifier: Apache-2.0

// Command bench compares hastate with etcd, and with what the machine can
// do at best, in one run: three real processes each, the same closed-loop work in
// alternation. It prints a table, and ends with one line of JSON. Run it with
// `make bench`. With the verb failover it measures how long clients are without a
// primary: `make bench-failover`. With gate it measures what the gate costs, beside HAProxy and nginx:
// `make bench-gate`. With plot it draws what -details has kept of the first two.
// With first-token and fallback it compares a route with and without warming or a fallback.
// With balance it compares a balanced route with the primary alone and with HAProxy.
// With survival it counts the requests that stock SDKs lose during faults.
// With fleet it compares the cost of many servers with that of three nodes.
// With list it compares what hactl and etcdctl take to list many keys.
// With features it times each feature through each interface.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/signal"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/hastate/hastate/bench/features"
	"github.com/hastate/hastate/bench/front"
	"github.com/hastate/hastate/bench/limit"
	"github.com/hastate/hastate/bench/report"
	"github.com/hastate/hastate/bench/survival"
	"github.com/hastate/hastate/bench/system"
	"github.com/hastate/hastate/internal/testutil/chaos/model"
)

// exitUsage is for arguments that are wrong.
const exitUsage = 2

// verbs are those for people.
const verbs = failoverVerb + ", " + gateVerb + ", " + firstTokenVerb + ", " + fallbackVerb + ", " + balanceVerb + ", " + survivalVerb + ", " + fleetVerb + ", " + listVerb + ", " + featuresVerb + " and " + plotVerb

// legend stands between the table and the line of JSON.
const legend = `server us: processor time of all nodes together for one operation.
a_vs_b below: a divided by b, the median of runs in turns, by the number of clients. For rates more is better, for times, memory and cpu less.`

func main() {
	if len(os.Args) > 1 {
		switch os.Args[1] {
		case system.EtcdVerb:
			system.EtcdMain(os.Args[2:])
			return
		case limit.EchoVerb:
			os.Exit(limit.EchoMain(os.Args[2:]))
		case front.CachingEngineVerb:
			os.Exit(front.CachingEngineMain(os.Args[2:]))
		case front.BareProxyVerb:
			os.Exit(front.BareProxyMain(os.Args[2:]))
		case front.EngineVerb:
			os.Exit(front.EngineMain(os.Args[2:]))
		case features.ServerVerb:
			os.Exit(features.ServerMain(os.Args[2:]))
		}
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	var code int
	switch verb, rest := split(os.Args[1:]); verb {
	case failoverVerb:
		code = runFailover(ctx, rest, os.Stdout, os.Stderr)
	case gateVerb:
		code = runGate(ctx, rest, os.Stdout, os.Stderr)
	case firstTokenVerb:
		code = runFirstToken(ctx, rest, os.Stdout, os.Stderr)
	case fallbackVerb:
		code = runFallback(ctx, rest, os.Stdout, os.Stderr)
	case balanceVerb:
		code = runBalance(ctx, rest, os.Stdout, os.Stderr)
	case survivalVerb:
		code = runSurvival(ctx, rest, os.Stdout, os.Stderr)
	case survival.ServerVerb:
		if err := survival.Serve(ctx, rest); err != nil {
			fmt.Fprintf(os.Stderr, "bench %s: %v\n", verb, err)
			code = 1
		}
	case fleetVerb:
		code = runFleet(ctx, rest, os.Stdout, os.Stderr)
	case listVerb:
		code = runList(ctx, rest, os.Stdout, os.Stderr)
	case featuresVerb:
		code = runFeatures(ctx, rest, os.Stdout, os.Stderr)
	case plotVerb:
		code = runPlot(rest, os.Stdout, os.Stderr)
	case modelVerb:
		if err := model.Run(ctx, rest, os.Stderr); err != nil && !errors.Is(err, model.ErrStopped) {
			fmt.Fprintln(os.Stderr, "bench model:", err)
			code = 1
		}
	default:
		code = run(ctx, os.Args[1:], os.Stdout, os.Stderr)
	}
	stop()
	os.Exit(code)
}

// split takes a verb off the arguments, if there is one.
func split(args []string) (verb string, rest []string) {
	if len(args) == 0 || strings.HasPrefix(args[0], "-") {
		return "", args
	}
	return args[0], args[1:]
}

// run is main with its streams.
func run(ctx context.Context, args []string, stdout, stderr io.Writer) int {
	p, err := parse(args, stderr)
	if code, ended := refused("bench", err, stderr); ended {
		return code
	}
	p.progress = stderr
	found, err := p.measure(ctx)
	if len(found.Runs) > 0 {
		err = errors.Join(err, report.Table(stderr, found.Runs))
		fmt.Fprintln(stderr, legend)
	}
	if err != nil {
		fmt.Fprintln(stderr, "bench:", err)
		return 1
	}
	if err := writeDetails(p.details, found); err != nil {
		fmt.Fprintln(stderr, "bench:", err)
		return 1
	}
	if err := appendBenchmarks(p.benchfmt, found.Runs); err != nil {
		fmt.Fprintln(stderr, "bench:", err)
		return 1
	}
	if err := json.NewEncoder(stdout).Encode(found.summary()); err != nil {
		fmt.Fprintln(stderr, "bench:", err)
		return 1
	}
	return 0
}

// newFlags are the flags of a verb.
func newFlags(verb string, stderr io.Writer) *flag.FlagSet {
	fs := flag.NewFlagSet(verb, flag.ContinueOnError)
	fs.SetOutput(stderr)
	return fs
}

// refused says what is wrong with the arguments of a verb. ended: there is nothing more to do, and the program ends with the code.
func refused(verb string, err error, stderr io.Writer) (code int, ended bool) {
	switch {
	case err == nil:
		return 0, false
	case errors.Is(err, flag.ErrHelp):
		return 0, true
	}
	fmt.Fprintf(stderr, "%s: %v\n", verb, err)
	return exitUsage, true
}

// parse reads the flags.
func parse(args []string, stderr io.Writer) (plan, error) {
	p := plan{}
	fs := newFlags("bench", stderr)
	fs.Usage = func() {
		fmt.Fprintf(stderr, "bench [VERB] [FLAGS]: %s have flags of their own. Without a verb:\n", verbs)
		fs.PrintDefaults()
	}
	systems := fs.String("systems", "hastate-segments,hastate-bolt,etcd", "what is compared, the one that ratios are of first; hastate is named by its log store (segments is a node's default), and with -unary behind that makes one call for each operation; hastate-segments-mtls, hastate-segments-roles and etcd-mtls use mutual TLS; baseline is the program of -baseline")
	fs.StringVar(&p.baseline, "baseline", "", "another version's hanode, for the system baseline")
	work := fs.String("work", "put,get,primary,watch,state,scale,idle", "put (durable writes), get (linearizable reads), primary (the same of who serves), watch (from a write until the last of many watchers is told), state (what a cluster with much in it costs), scale (what a write costs with a large state, and with 5 nodes), storm (many sessions that expire at once), idle (what a node costs)")
	clients := fs.String("clients", "1,16,64,256", "how many clients at once, one run each")
	watchers := fs.String("watchers", "1000,5000,10000", "how many watchers at once, one run each")
	fs.IntVar(&p.repetitions, "repetitions", 3, "how often all is done")
	fs.DurationVar(&p.duration, "time", 7*time.Second, "of one run")
	fs.DurationVar(&p.warm, "warm", time.Second, "before each run, not counted")
	fs.IntVar(&p.valueBytes, "value", 1024, "bytes of a value")
	fs.IntVar(&p.keys, "keys", 1_000_000, "distinct keys that are written")
	fs.IntVar(&p.stateKeys, "state-keys", 1_000_000, "keys of a cluster with much in it")
	fs.IntVar(&p.stormKeys, "storm-keys", 100_000, "sessions that expire at once")
	fs.IntVar(&p.nodes, "nodes", 3, "of a cluster of hastate; other systems have 3")
	fs.StringVar(&p.benchfmt, "benchfmt", "", "file to which every run is added, for benchstat")
	fs.StringVar(&p.profiles, "cpuprofile", "", "folder for CPU profiles of the nodes, one for each run of hastate")
	fs.IntVar(&p.conns, "conns", 16, "connections that clients share, at most")
	if err := parseWith(fs, args, &p.hanode, &p.dir, &p.details); err != nil {
		return p, err
	}
	for name := range strings.SplitSeq(*systems, ",") {
		p.systems = append(p.systems, strings.TrimSpace(name))
	}
	for name := range strings.SplitSeq(*work, ",") {
		if !slices.Contains([]string{workPut, workGet, workPrimary, workWatch, workState, workScale, workStorm, workIdle}, name) {
			return p, fmt.Errorf("work %q is not known: put, get, primary, watch, state, scale, storm or idle", name)
		}
		p.work = append(p.work, name)
	}
	var err error
	if p.clients, err = numbers("clients", *clients, maxClients); err != nil {
		return p, err
	}
	if p.watchers, err = numbers("watchers", *watchers, maxWatchers); err != nil {
		return p, err
	}
	return p, p.check()
}

// parseWith adds the flags that all verbs have, and reads the arguments.
func parseWith(fs *flag.FlagSet, args []string, hanode, dir, details *string) error {
	fs.StringVar(hanode, "hanode", "", "program to measure (default: built from this checkout)")
	fs.StringVar(dir, "dir", "", "where the data is, on the disk to be measured (default: the folder for temporary files)")
	fs.StringVar(details, "details", "", "file for every single run, as JSON")
	if err := fs.Parse(args); err != nil {
		return err
	}
	if fs.NArg() > 0 {
		return fmt.Errorf("argument %q is not known: there are flags, see -help, and the verbs %s before them", fs.Arg(0), verbs)
	}
	return nil
}

// writeDetails writes all that was found to a file, if one is named.
func writeDetails(path string, found any) error {
	if path == "" {
		return nil
	}
	b, err := json.MarshalIndent(found, "", "  ")
	if err != nil {
		return err
	}
	return os.WriteFile(path, append(b, '\n'), 0o600)
}

// appendBenchmarks adds runs to a file for benchstat, if one is named.
func appendBenchmarks(path string, runs []report.Run) error {
	if path == "" {
		return nil
	}
	f, err := os.OpenFile(path, os.O_APPEND|os.O_CREATE|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	return errors.Join(report.Benchmarks(f, runs), f.Close())
}

// numbers are those of a flag, with commas between.
func numbers(name, list string, most int) ([]int, error) {
	var all []int
	for text := range strings.SplitSeq(list, ",") {
		n, err := strconv.Atoi(strings.TrimSpace(text))
		if err != nil || n < 1 || n > most {
			return nil, fmt.Errorf("%s %q: give numbers from 1 to %d, with commas between", name, text, most)
		}
		all = append(all, n)
	}
	return all, nil
}

// scratch is a folder for the data of one cluster.
func (p *plan) scratch(name string) (string, error) {
	dir, err := os.MkdirTemp(p.dir, "hastate-bench-"+filepath.Base(name)+"-")
	if err != nil {
		return "", fmt.Errorf("a folder for the data: %w: choose another with -dir", err)
	}
	return dir, nil
}
