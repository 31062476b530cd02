// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/hastate/hastate/bench/failover"
	"github.com/hastate/hastate/bench/limit"
	"github.com/hastate/hastate/bench/loop"
	"github.com/hastate/hastate/bench/report"
	"github.com/hastate/hastate/bench/system"
	"github.com/hastate/hastate/election"
)

const (
	workPut, workGet = "put", "get"
	// echo is the name of the machine's limit among the systems.
	echo = "grpc-echo"
	// maxClients, maxKeys and maxValue bound a plan.
	maxClients, maxKeys, maxValue = 4096, 4_000_000, 1 << 20
	// idleTime is how long an idle cluster is looked at.
	idleTime = 30 * time.Second
	// readKeys is how many keys are there to be read.
	readKeys = 10_000
	// readWriters write them.
	readWriters = 64
)

// plan is what is to be measured.
type plan struct {
	systems, work []string
	clients       []int
	watchers      []int
	repetitions   int
	duration      time.Duration
	warm          time.Duration
	valueBytes    int
	keys, conns   int
	stateKeys     int
	stormKeys     int
	nodes         int
	hanode        string
	baseline      string
	dir, details  string
	benchfmt      string
	profiles      string
	progress      io.Writer
}

func (p *plan) check() error {
	switch {
	case p.repetitions < 1 || p.repetitions > 1000:
		return fmt.Errorf("%d repetitions: from 1 to 1000", p.repetitions)
	case p.duration < 10*time.Millisecond || p.duration > time.Hour || p.warm < 0 || p.warm > time.Hour:
		return fmt.Errorf("%v after %v: from 10ms to an hour, and at most an hour before it", p.duration, p.warm)
	case p.valueBytes < 1 || p.valueBytes > maxValue:
		return fmt.Errorf("%d bytes of value: from 1 to %d", p.valueBytes, maxValue)
	case p.keys < 1 || p.keys > maxKeys:
		return fmt.Errorf("%d keys: from 1 to %d", p.keys, maxKeys)
	case p.stateKeys < 1 || p.stateKeys > maxKeys:
		return fmt.Errorf("%d keys of state: from 1 to %d", p.stateKeys, maxKeys)
	case p.stormKeys < 1 || p.stormKeys > maxKeys:
		return fmt.Errorf("%d keys of a storm: from 1 to %d", p.stormKeys, maxKeys)
	case p.nodes < 1 || p.nodes > 7:
		return fmt.Errorf("%d nodes: from 1 to 7", p.nodes)
	case p.conns < 1 || p.conns > maxClients:
		return fmt.Errorf("%d connections: from 1 to %d", p.conns, maxClients)
	}
	for _, name := range p.systems {
		if _, err := p.system(name); err != nil {
			return err
		}
	}
	return nil
}

// system by its name.
func (p *plan) system(name string) (system.System, error) {
	hastate := func(log string, unary bool) system.System {
		return system.Hastate{Program: p.hanode, LogStore: log, Unary: unary, Nodes: p.nodes, PProf: p.profiles != ""}
	}
	all := []system.System{
		hastate("segments", false),
		hastate("bolt", false),
		hastate("segments", true),
		hastate("bolt", true),
		system.Hastate{Program: p.hanode, LogStore: "segments", Nodes: p.nodes, Security: system.MutualTLS},
		system.Hastate{Program: p.hanode, LogStore: "segments", Nodes: p.nodes, Security: system.Roles},
		system.Hastate{Program: p.baseline, LogStore: "segments", Nodes: p.nodes, Baseline: true},
		system.Etcd{},
		system.Etcd{Security: system.MutualTLS},
	}
	var known []string
	for _, s := range all {
		if s.Name() == name {
			return s, nil
		}
		known = append(known, s.Name())
	}
	return nil, fmt.Errorf("system %q is not known: one of %s", name, strings.Join(known, ", "))
}

// measure does all, one system at a time, so that none takes processor time from
// another one.
func (p *plan) measure(ctx context.Context) (found, error) {
	f := found{plan: p}
	dir, err := p.scratch("limits")
	if err != nil {
		return f, err
	}
	defer func() { _ = os.RemoveAll(dir) }() // what is left is in a folder for temporary files
	if p.hanode == "" {
		if p.hanode, err = system.Build(ctx, dir); err != nil {
			return f, err
		}
	}
	for repetition := range p.repetitions {
		if err := f.repeat(ctx, dir, repetition); err != nil {
			return f, err
		}
	}
	if slices.Contains(p.work, workScale) {
		if err := f.scale(ctx, p.systems[0]); err != nil {
			return f, fmt.Errorf("scale: %w", err)
		}
	}
	if slices.Contains(p.work, workStorm) {
		if err := f.storm(ctx, p.systems[0]); err != nil {
			return f, fmt.Errorf("storm: %w", err)
		}
	}
	if slices.Contains(p.work, workIdle) {
		return f, f.idle(ctx)
	}
	return f, nil
}

// repeat does the work of one repetition.
func (f *found) repeat(ctx context.Context, dir string, repetition int) error {
	p := f.plan
	onOneCluster := slices.ContainsFunc(p.work, sharesCluster)
	if onOneCluster || slices.Contains(p.work, workPrimary) {
		if err := f.limits(ctx, dir, repetition); err != nil {
			return fmt.Errorf("limits of the machine: %w", err)
		}
	}
	if slices.Contains(p.work, workPrimary) {
		if err := f.primary(ctx, repetition); err != nil {
			return fmt.Errorf("%s: %w", workPrimary, err)
		}
	}
	if onOneCluster {
		err := f.eachSystem(func(s system.System) error {
			return p.started(ctx, s, func(c *system.Cluster) error { return f.cluster(ctx, s, c, repetition) })
		})
		if err != nil {
			return err
		}
	}
	if slices.Contains(p.work, workState) {
		return f.eachSystem(func(s system.System) error { return f.state(ctx, s, repetition) })
	}
	return nil
}

// eachSystem goes through those of the plan that can be run here.
func (f *found) eachSystem(measure func(system.System) error) error {
	for _, name := range f.plan.systems {
		s, err := f.plan.system(name)
		if err != nil {
			return err
		}
		if why := s.Missing(); why != "" {
			f.leaveOut(name, why)
		} else if err := measure(s); err != nil {
			return fmt.Errorf("%s: %w", name, err)
		}
	}
	return nil
}

// sharesCluster tells work that needs no cluster of its own.
func sharesCluster(work string) bool { return work == workPut || work == workGet || work == workWatch }

// idle measures what a node costs while nothing happens, at the default settings.
func (f *found) idle(ctx context.Context) error {
	self, err := os.Executable()
	if err != nil {
		return err
	}
	idle, err := failover.MeasureIdle(ctx, failover.Options{
		Hanode: f.plan.hanode, Model: []string{self, modelVerb}, Profile: election.Lan.Name, Dir: f.plan.dir,
	}, idleTime)
	if err != nil {
		return fmt.Errorf("idle: %w", err)
	}
	f.Idle = &idle
	fmt.Fprintf(f.plan.progress, "idle: %.2f %% of a core, %.1f MiB, %.1f fsyncs/s\n", idle.CPUPercent, idle.RSSMiB, idle.FsyncsPerS)
	return nil
}

// limits measures the disk and the echo.
func (f *found) limits(ctx context.Context, dir string, repetition int) (err error) {
	p50, p99, err := limit.Fdatasync(dir, min(f.plan.duration, 2*time.Second))
	if err != nil {
		return err
	}
	f.Fdatasync = append(f.Fdatasync, disk{P50Ms: float64(p50.Microseconds()) / 1000, P99Ms: float64(p99.Microseconds()) / 1000})
	e, err := limit.StartEcho(ctx)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, e.Stop()) }()
	for _, clients := range f.plan.clients {
		r, err := e.Run(ctx, clients, f.plan.conns, f.plan.valueBytes, f.plan.duration)
		if err != nil {
			return err
		}
		f.add(report.NewRun(echo, echo, repetition, r, 0))
	}
	return nil
}

// started has a new cluster of a system for the time of use.
func (p *plan) started(ctx context.Context, s system.System, use func(*system.Cluster) error) (err error) {
	dir, err := p.scratch(s.Name())
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
	c, err := s.Start(ctx, dir)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, c.Stop()) }()
	return use(c)
}

// cluster does the work that shares one.
func (f *found) cluster(ctx context.Context, s system.System, c *system.Cluster, repetition int) error {
	for _, work := range f.plan.work {
		if !sharesCluster(work) {
			continue
		}
		if work == workGet && c.NoReads != "" {
			f.leaveOut(s.Name()+" "+workGet, c.NoReads)
			continue
		}
		if work == workWatch {
			for _, watchers := range f.plan.watchers {
				if err := f.watch(ctx, s, c, watchers, repetition); err != nil {
					return fmt.Errorf("%d watchers: %w", watchers, err)
				}
			}
			continue
		}
		for _, clients := range f.plan.clients {
			if err := f.one(ctx, c, turn{s.Name(), work, f.plan.keys, clients, repetition}); err != nil {
				return fmt.Errorf("%s by %d clients: %w", work, clients, err)
			}
		}
	}
	return nil
}

// turn is one run that is to be made.
type turn struct {
	system, work              string
	keys, clients, repetition int
}

// one run.
func (f *found) one(ctx context.Context, c *system.Cluster, t turn) (err error) {
	conns := make([]system.Conn, min(t.clients, f.plan.conns))
	for i := range conns {
		if conns[i], err = c.Connect(ctx); err != nil {
			return err
		}
		defer func() { err = errors.Join(err, conns[i].Close()) }()
	}
	op, err := f.plan.operation(ctx, t, conns)
	if err != nil {
		return err
	}
	if f.plan.warm > 0 {
		if _, err := loop.Run(ctx, t.clients, f.plan.warm, op); err != nil {
			return err
		}
	}
	before, err := c.CPU()
	if err != nil {
		return err
	}
	profiled := f.profile(ctx, c, fmt.Sprintf("%s-%s-%d-%d", t.system, t.work, t.clients, t.repetition+1))
	r, err := loop.Run(ctx, t.clients, f.plan.duration, op)
	if err = errors.Join(err, profiled()); err != nil {
		return err
	}
	after, err := c.CPU()
	if err != nil {
		return err
	}
	f.add(report.NewRun(t.system, t.work, t.repetition, r, after-before))
	return nil
}

// operation is what one client does. Keys are drawn anew for each run, from all of them
// alike; what is read has been written before.
func (p *plan) operation(ctx context.Context, t turn, conns []system.Conn) (func(context.Context, int) error, error) {
	value := []byte(strings.Repeat("v", p.valueBytes))
	draw := draws(t.clients)
	if t.work == workPrimary {
		return func(ctx context.Context, i int) error { return conns[i%len(conns)].(system.Finder).Primary(ctx) }, nil
	}
	if t.work != workGet {
		return func(ctx context.Context, i int) error {
			return conns[i%len(conns)].Put(ctx, draw[i].IntN(t.keys), value)
		}, nil
	}
	there := min(t.keys, readKeys)
	if err := fill(ctx, conns, there, readWriters, value); err != nil {
		return nil, fmt.Errorf("write what is to be read: %w", err)
	}
	return func(ctx context.Context, i int) error { return conns[i%len(conns)].Get(ctx, draw[i].IntN(there)) }, nil
}

// draws has a source of random keys for each client.
func draws(clients int) []*rand.Rand {
	draw := make([]*rand.Rand, clients)
	for i := range draw {
		draw[i] = rand.New(rand.NewPCG(rand.Uint64(), uint64(i))) //nolint:gosec // keys are no secret
	}
	return draw
}

// fill writes the first keys.
func fill(ctx context.Context, conns []system.Conn, keys, writers int, value []byte) error {
	failed := make(chan error, writers)
	for w := range writers {
		go func() {
			var err error
			for key := w; key < keys && err == nil; key += writers {
				err = conns[w%len(conns)].Put(ctx, key, value)
			}
			failed <- err
		}()
	}
	var errs []error
	for range writers {
		errs = append(errs, <-failed)
	}
	return errors.Join(errs...)
}

// load is the load average of the last minute.
func load() float64 {
	b, err := os.ReadFile("/proc/loadavg")
	if err != nil {
		return 0
	}
	first, _, _ := strings.Cut(string(b), " ")
	n, _ := strconv.ParseFloat(first, 64) // 0 if it is another system's
	return n
}
