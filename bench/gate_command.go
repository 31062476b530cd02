// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/hastate/hastate/bench/front"
	"github.com/hastate/hastate/bench/loop"
	"github.com/hastate/hastate/bench/report"
	"github.com/hastate/hastate/bench/system"
)

// gateVerb measures what a gate costs.
const gateVerb = "gate"

// What is asked through the gate.
const (
	workSmall, workUpload, workStream, workEvents, workMemory = "small", "upload", "stream", "events", "memory"
	// workFirstByte times short streams of one client up to their first event.
	workFirstByte = "first-byte"
	// workChat and workAgent do the same for real chat requests, which routers and gates parse.
	workChat, workAgent = "chat", "agent"
	// workTokens has tokenClients chat streams at a real model's pace.
	workTokens, tokenClients = "tokens", 200

	uploadMiB, streamMiB = 1, 16
	eventsEach           = 2000
	// eventClients read events at once: a model server has many answers under way.
	eventClients = 16
	// maxLong bounds the answer during which memory is looked at, in MiB.
	maxLong = 1 << 20
	// memoryPoints are kept of that, evenly spaced.
	memoryPoints = 6
	// lookAtMemory is between two looks.
	lookAtMemory = 50 * time.Millisecond
)

// predictions are the kinds of work for a server that is not an LLM.
var predictions = map[string]struct{ bytes, clients int }{
	"predict":       {200, 64},
	"predict-100kB": {100_000, 16},
	"predict-5MB":   {5_000_000, 4},
}

// gatePlan is what is to be measured.
type gatePlan struct {
	fronts, work   []string
	clients        []int
	repetitions    int
	duration, warm time.Duration
	longMiB        int
	tls            bool
	hanode, dir    string
	details        string
	profiles       string
	progress       io.Writer
	rig            front.Rig
}

// runGate is main of the verb gate.
func runGate(ctx context.Context, args []string, stdout, stderr io.Writer) int {
	p, err := parseGate(args, stderr)
	if code, ended := refused("bench gate", err, stderr); ended {
		return code
	}
	p.progress = stderr
	found, err := p.measure(ctx)
	if len(found.Runs) > 0 {
		err = errors.Join(err, found.table(stderr))
	}
	if err = errors.Join(err, writeDetails(p.details, found)); err == nil {
		err = json.NewEncoder(stdout).Encode(found.summary())
	}
	if err != nil {
		fmt.Fprintln(stderr, "bench gate:", err)
		return 1
	}
	return 0
}

func parseGate(args []string, stderr io.Writer) (*gatePlan, error) {
	p := &gatePlan{}
	fs := newFlags("bench gate", stderr)
	fronts := fs.String("fronts", strings.Join(front.Names(), ","), "what stands before the engine: nothing, the gate beside it, that of another node, others")
	work := fs.String("work", "small,upload,stream,events,first-byte,chat,agent,tokens,memory,predict,predict-100kB,predict-5MB", "predict, predict-100kB and predict-5MB (JSON for a server that is not an LLM, through two hops), overload and overload-member (three times what a fleet can carry on one core, at its application gate or at a host; use them alone), small (requests of 200 bytes), upload (1 MiB each), stream (answers in chunks), events (16 clients read server-sent events), first-byte (time to the first event), chat and agent (the same for chat requests of 200 bytes and 100 kB), tokens (CPU time per token, with 200 streams of 30 tokens/s), memory (of the front during one long answer)")
	clients := fs.String("clients", "1,16,64", "how many clients send small requests at once, one run each")
	fs.IntVar(&p.repetitions, "repetitions", 5, "how often all is done")
	fs.DurationVar(&p.duration, "time", 3*time.Second, "of one run")
	fs.DurationVar(&p.warm, "warm", 500*time.Millisecond, "before each run, not counted")
	fs.IntVar(&p.longMiB, "long", 2048, "MiB of the long answer")
	fs.BoolVar(&p.tls, "tls", false, "use TLS on both sides of every front")
	fs.StringVar(&p.rig.Hactl, "hactl", "", "program that writes the init settings")
	fs.StringVar(&p.rig.Routers, "routers", "", "Python environment with bench/routers/requirements.txt")
	fs.StringVar(&p.rig.Caddy, "caddy", "", "that program")
	fs.StringVar(&p.rig.Baseline, "baseline", "", "directory with the hanode and hactl of another version")
	fs.StringVar(&p.profiles, "cpuprofile", "", "folder for CPU profiles of the gates, one for each run")
	if err := parseWith(fs, args, &p.hanode, &p.dir, &p.details); err != nil {
		return p, err
	}
	for name := range strings.SplitSeq(*fronts, ",") {
		if !slices.Contains(front.Names(), name) {
			return p, fmt.Errorf("front %q is not known: use some of %s", name, strings.Join(front.Names(), ", "))
		}
		p.fronts = append(p.fronts, name)
	}
	for name := range strings.SplitSeq(*work, ",") {
		if _, predicts := predictions[name]; !predicts && !slices.Contains([]string{workSmall, workUpload, workStream, workEvents, workFirstByte, workChat, workAgent, workTokens, workMemory, workOverload, workOverloadMember}, name) {
			return p, fmt.Errorf("work %q is not known: small, upload, stream, events, first-byte, chat, agent, tokens, memory, predict, predict-100kB, predict-5MB, overload or overload-member", name)
		}
		p.work = append(p.work, name)
	}
	var err error
	if p.clients, err = numbers("clients", *clients, maxClients); err != nil {
		return p, err
	}
	switch {
	case p.repetitions < 1 || p.repetitions > 1000:
		return p, fmt.Errorf("%d repetitions: from 1 to 1000", p.repetitions)
	case p.duration < 10*time.Millisecond || p.duration > time.Hour || p.warm < 0 || p.warm > time.Hour:
		return p, fmt.Errorf("%v after %v: from 10ms to an hour, and at most an hour before it", p.duration, p.warm)
	case p.longMiB < 1 || p.longMiB > maxLong:
		return p, fmt.Errorf("%d MiB: from 1 to %d", p.longMiB, maxLong)
	}
	return p, nil
}

// measure starts all, and lets them take turns for each kind of work: what is compared is seconds apart.
func (p *gatePlan) measure(ctx context.Context) (found gateFound, err error) {
	dir, err := (&plan{dir: p.dir}).scratch(gateVerb)
	if err != nil {
		return found, err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
	if p.hanode == "" {
		if p.hanode, err = system.Build(ctx, dir); err != nil {
			return found, err
		}
	}
	rig := &p.rig
	rig.Hanode, rig.Dir, rig.PProf = p.hanode, dir, p.profiles != ""
	defer func() { err = errors.Join(err, rig.Stop()) }()
	if found.TLS = p.tls; p.tls {
		if err := rig.UseTLS(); err != nil {
			return found, err
		}
	}
	if err := rig.StartEngine(ctx); err != nil {
		return found, err
	}
	var fronts []*front.Front
	for _, name := range p.fronts {
		if why := rig.Missing(name); why != "" {
			found.leaveOut(name, why)
			fmt.Fprintf(p.progress, "%s is left out: %s\n", name, why)
			continue
		}
		f, err := rig.Start(ctx, name)
		if err != nil {
			return found, err
		}
		fronts = append(fronts, f)
	}
	for repetition := range p.repetitions {
		for _, work := range p.work {
			for _, clients := range p.clientsOf(work) {
				for _, f := range fronts {
					if err := p.one(ctx, &found, f, work, clients, repetition); err != nil {
						return found, fmt.Errorf("%s, %s by %d clients: %w", f.Name, work, clients, err)
					}
				}
			}
		}
		slices.Reverse(fronts) // nobody is always the first after another kind of work
	}
	return found, nil
}

// clientsOf is how many clients do some work at once.
func (p *gatePlan) clientsOf(work string) []int {
	if prediction, ok := predictions[work]; ok {
		return []int{prediction.clients}
	}
	switch work {
	case workSmall:
		return p.clients
	case workEvents:
		return []int{eventClients}
	case workTokens:
		return []int{tokenClients}
	}
	return []int{1}
}

// requestOf is what is sent for some work, and how many units one answer is: requests, MiB or events.
func requestOf(f *front.Front, work string) (q front.Request, units float64) {
	if prediction, ok := predictions[work]; ok {
		return f.Predict(prediction.bytes), 1
	}
	switch work {
	case workUpload:
		return front.Upload(uploadMiB << 20), uploadMiB
	case workStream:
		return front.Stream(streamMiB << 20), streamMiB
	case workEvents:
		return front.Events(eventsEach), eventsEach
	case workFirstByte:
		return front.Completion(), 1
	case workChat:
		return f.Chat(), 1
	case workAgent:
		return f.Agent(), 1
	case workTokens:
		return f.Paced(), front.TokensEach
	}
	return front.Small(), 1
}

// one run.
func (p *gatePlan) one(ctx context.Context, found *gateFound, f *front.Front, work string, clients, repetition int) (err error) {
	if work == workOverload || work == workOverloadMember {
		if f.Member == nil {
			return nil // it is no fleet
		}
		return p.overload(ctx, f, work)
	}
	isChat := work == workChat || work == workAgent
	if _, predicts := predictions[work]; predicts {
		if !front.TakesPredict(f.Name) {
			return nil
		}
	} else if front.PlainOnly(f.Name) || front.ChatOnly(f.Name) && !isChat && work != workTokens {
		return nil
	}
	if work == workMemory {
		if f.Name == front.Direct || repetition > 0 {
			return nil
		}
		return p.memory(ctx, found, f)
	}
	conns := make([]*front.Conn, clients)
	for i := range conns {
		if conns[i], err = f.Dial(ctx); err != nil {
			return err
		}
		defer func() { err = errors.Join(err, conns[i].Close()) }()
	}
	q, units := requestOf(f, work)
	op := func(_ context.Context, client int) error { return conns[client].Ask(q) }
	if p.warm > 0 {
		if _, err := loop.Run(ctx, clients, p.warm, op); err != nil {
			return err
		}
	}
	var waits []time.Duration
	if work == workFirstByte || isChat { // one client
		op = func(context.Context, int) error {
			err := conns[0].Ask(q)
			waits = append(waits, conns[0].FirstByte)
			return err
		}
	}
	profiled := p.profile(ctx, f, fmt.Sprintf("%s-%s-%d-%d", f.Name, work, clients, repetition+1))
	before, err := f.CPU()
	if err != nil {
		return err
	}
	r, err := loop.Run(ctx, clients, p.duration, op)
	if err != nil {
		return errors.Join(err, profiled())
	}
	after, err := f.CPU()
	if err = errors.Join(err, profiled()); err != nil {
		return err
	}
	if n := len(waits); n > 0 {
		slices.Sort(waits)
		r.P50, r.P99, r.Max = waits[n/2], waits[n*99/100], waits[n-1]
	}
	run := report.NewRun(f.Name, work, repetition, r, after-before)
	run.PerSecond *= units
	run.CPUMicros /= units
	run.Load = load()
	found.Runs = append(found.Runs, run)
	fmt.Fprintf(p.progress, "%d/%d  %-10s %-7s %3d clients  %8.0f/s  p50 %.3f  p99 %.3f  max %.1f ms  %6.1f us  load %.1f\n",
		repetition+1, p.repetitions, f.Name, work, clients, run.PerSecond, run.P50Ms, run.P99Ms, run.MaxMs, run.CPUMicros, run.Load)
	return nil
}

// memory looks at that of a front while one long answer passes.
func (p *gatePlan) memory(ctx context.Context, found *gateFound, f *front.Front) error {
	conn, err := f.Dial(ctx)
	if err != nil {
		return err
	}
	ended := make(chan error, 1)
	began := time.Now()
	go func() { ended <- errors.Join(conn.Ask(front.Stream(p.longMiB<<20)), conn.Close()) }()
	look := time.NewTicker(lookAtMemory)
	defer look.Stop()
	var seen []float64
	for {
		n, err := f.ResidentMiB()
		if err != nil {
			return errors.Join(err, conn.Close(), <-ended)
		}
		seen = append(seen, n)
		select {
		case <-look.C:
			continue
		case err = <-ended:
		case <-ctx.Done():
			return errors.Join(context.Cause(ctx), conn.Close(), <-ended)
		}
		if err != nil {
			return err
		}
		m := memory{Front: f.Name, MiB: p.longMiB, Seconds: time.Since(began).Seconds(), Most: slices.Max(seen)}
		for i := range memoryPoints {
			m.Resident = append(m.Resident, seen[i*(len(seen)-1)/(memoryPoints-1)])
		}
		found.Memory = append(found.Memory, m)
		fmt.Fprintf(p.progress, "%-10s %d MiB in %.1f s, resident on the way: %.1f MiB\n", f.Name, m.MiB, m.Seconds, m.Resident)
		return nil
	}
}

// profile begins to profile the gates for the time of a run, if that was asked for. done waits for the files.
func (p *gatePlan) profile(ctx context.Context, f *front.Front, name string) (done func() error) {
	if p.profiles == "" {
		return func() error { return nil }
	}
	g, ctx := errgroup.WithContext(ctx)
	for i, address := range f.Profiles {
		g.Go(func() error {
			return download(ctx, fmt.Sprintf("http://%s/debug/pprof/profile?seconds=%d", address, max(p.duration/time.Second, 1)),
				filepath.Join(p.profiles, fmt.Sprintf("%s-%d.pprof", name, i+1)))
		})
	}
	return g.Wait
}
