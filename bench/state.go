// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"time"

	"github.com/hastate/hastate/bench/loop"
	"github.com/hastate/hastate/bench/report"
	"github.com/hastate/hastate/bench/system"
)

const (
	workState = "state"
	// stateClients write while a snapshot is taken, and stateWriters before, to fill.
	stateClients, stateWriters = 64, 256
	// maxSnapshot bounds how long a snapshot may take.
	maxSnapshot = 10 * time.Minute
)

// State is what a cluster with much in it costs.
type State struct {
	System     string `json:"system"`
	Keys       int    `json:"keys"`
	Repetition int    `json:"repetition"`
	// MemoryMiB is resident, of the node that takes most.
	MemoryMiB float64 `json:"memory_mib"`
	// RestartS is from the start of all processes until a key was read.
	RestartS float64 `json:"restart_s"`
	// SnapshotS is how long a copy of the state took, with clients that write meanwhile.
	SnapshotS float64 `json:"snapshot_s"`
	// Writes and P99 during the snapshot, divided by those just before it.
	Writes float64 `json:"writes_during_snapshot"`
	P99    float64 `json:"p99_during_snapshot"`
}

// state measures a new cluster that is filled first.
func (f *found) state(ctx context.Context, s system.System, repetition int) (err error) {
	p := f.plan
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
	if c.Snapshot == nil {
		f.leaveOut(s.Name()+" "+workState, "it has no snapshot that a client could ask for")
		return nil
	}
	conns := make([]system.Conn, p.conns)
	connect := func() error {
		for i := range conns {
			if conns[i], err = c.Connect(ctx); err != nil {
				return err
			}
		}
		return nil
	}
	disconnect := func() error {
		var errs []error
		for i, conn := range conns {
			if conn != nil {
				errs = append(errs, conn.Close())
				conns[i] = nil
			}
		}
		return errors.Join(errs...)
	}
	defer func() { err = errors.Join(err, disconnect()) }()
	if err := connect(); err != nil {
		return err
	}
	value := []byte(strings.Repeat("v", p.valueBytes))
	fmt.Fprintf(p.progress, "%s: writing %d keys of %d bytes\n", s.Name(), p.stateKeys, p.valueBytes)
	if err := fill(ctx, conns, p.stateKeys, stateWriters, value); err != nil {
		return fmt.Errorf("fill: %w", err)
	}
	found := State{System: s.Name(), Keys: p.stateKeys, Repetition: repetition}
	if err := f.whileSnapshot(ctx, c, conns, value, &found); err != nil {
		return fmt.Errorf("snapshot: %w", err)
	}
	if found.MemoryMiB, err = c.MemoryMiB(); err != nil {
		return err
	}
	if err := disconnect(); err != nil {
		return err
	}
	took, err := c.Restart(ctx, func(ctx context.Context, conn system.Conn) error { return conn.Get(ctx, p.stateKeys-1) })
	if err != nil {
		return fmt.Errorf("restart: %w", err)
	}
	found.RestartS = took.Seconds()
	f.States = append(f.States, found)
	fmt.Fprintf(p.progress, "%s with %d keys: %.0f MiB, restart %.2f s, snapshot %.2f s, writes meanwhile %.2fx, p99 %.2fx\n",
		s.Name(), found.Keys, found.MemoryMiB, found.RestartS, found.SnapshotS, found.Writes, found.P99)
	return nil
}

// whileSnapshot measures writes before and during a snapshot.
func (f *found) whileSnapshot(ctx context.Context, c *system.Cluster, conns []system.Conn, value []byte, found *State) error {
	keys := draws(stateClients)
	write := func(ctx context.Context, i int) error {
		return conns[i%len(conns)].Put(ctx, keys[i].IntN(f.plan.stateKeys), value)
	}
	before, err := loop.Run(ctx, stateClients, f.plan.duration, write)
	if err != nil {
		return err
	}
	// The writers go on until the snapshot is there.
	writing, done := context.WithCancel(ctx)
	defer done()
	profiled := f.profile(ctx, c, fmt.Sprintf("%s-%s-%d", found.System, workState, found.Repetition+1))
	type taken struct {
		took time.Duration
		err  error
	}
	end := make(chan taken, 1)
	go func() {
		begun := time.Now()
		err := c.Snapshot(ctx)
		end <- taken{time.Since(begun), err}
		done()
	}()
	during, err := loop.Until(writing, stateClients, maxSnapshot, write)
	snapshot := <-end
	if err = errors.Join(err, snapshot.err, profiled()); err != nil {
		return err
	}
	found.SnapshotS = snapshot.took.Seconds()
	found.Writes = during.PerSecond() / before.PerSecond()
	found.P99 = during.P99.Seconds() / before.P99.Seconds()
	return nil
}

// states is the part of the summary: ours, and our memory divided by theirs in the same repetition. Each is the median of the repetitions.
func (f *found) states() map[string]float64 {
	var ours *State
	each := map[string][]float64{}
	add := func(name string, figure float64) { each[name] = append(each[name], figure) }
	for i, s := range f.States {
		switch {
		case s.System == f.plan.systems[0]:
			ours = &f.States[i]
			add("restart_s", s.RestartS)
			add("snapshot_s", s.SnapshotS)
			add("writes_during_snapshot", s.Writes)
			add("p99_during_snapshot", s.P99)
		case ours != nil:
			add("memory_vs_"+short(s.System), ours.MemoryMiB/s.MemoryMiB)
		}
	}
	all := map[string]float64{}
	for name, figures := range each {
		all[name] = report.Median(figures)
	}
	return all
}
