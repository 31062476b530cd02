// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/hastate/hastate/bench/loop"
	"github.com/hastate/hastate/bench/system"
	"github.com/hastate/hastate/internal/base/retry"
)

const (
	workStorm = "storm"
	// stormRate is how many sessions a second are certain to be written on any machine.
	stormRate = 1000
	// stormTick is between two looks whether all are gone, stormTimeout bounds the wait.
	stormTick, stormTimeout = 50 * time.Millisecond, 5 * time.Minute
)

// Storm is what it costs when many sessions expire at once.
type Storm struct {
	Keys int `json:"keys"`
	// GoneS is how long after that the last of them was gone.
	GoneS float64 `json:"gone_s"`
	// Writes and P99 of other clients meanwhile, divided by those before.
	Writes float64 `json:"writes_meanwhile"`
	P99    float64 `json:"p99_meanwhile"`
}

// storm measures a new cluster.
func (f *found) storm(ctx context.Context, name string) (err error) {
	p := f.plan
	s, err := p.system(name)
	if err != nil {
		return err
	}
	dir, err := p.scratch(name)
	if err != nil {
		return err
	}
	c, err := s.Start(ctx, dir)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, c.Stop()) }()
	conns := make([]system.Conn, p.conns)
	for i := range conns {
		if conns[i], err = c.Connect(ctx); err != nil {
			return err
		}
		defer func() { err = errors.Join(err, conns[i].Close()) }()
	}
	e, ok := conns[0].(system.Expirer)
	if !ok {
		f.leaveOut(name+" "+workStorm, "this tool has nothing that expires for it")
		return nil
	}
	value := []byte(strings.Repeat("v", p.valueBytes))
	end := time.Now().Add(time.Duration(p.stormKeys)*time.Second/stormRate + 3*p.duration)
	fmt.Fprintf(p.progress, "%s: writing %d sessions that expire in %v\n", name, p.stormKeys, time.Until(end).Round(time.Second))
	mortal := make([]system.Conn, len(conns))
	for i, conn := range conns {
		mortal[i] = until{conn.(system.Expirer), end} //nolint:forcetypeassert // all are alike
	}
	if err := fill(ctx, mortal, p.stormKeys, stateWriters, value); err != nil {
		return fmt.Errorf("fill: %w", err)
	}
	keys := draws(stateClients)
	write := func(ctx context.Context, i int) error {
		return conns[i%len(conns)].Put(ctx, keys[i].IntN(p.keys), value)
	}
	if err := retry.Sleep(ctx, time.Until(end)-p.duration-time.Second); err != nil {
		return err
	}
	before, err := loop.Run(ctx, stateClients, p.duration, write)
	if err != nil {
		return err
	}
	if err := retry.Sleep(ctx, time.Until(end)); err != nil {
		return err
	}
	writing, done := context.WithCancel(ctx)
	defer done()
	gone := make(chan error, 1)
	go func() {
		defer done()
		gone <- expired(ctx, e)
	}()
	during, err := loop.Until(writing, stateClients, stormTimeout, write)
	if err = errors.Join(err, <-gone); err != nil {
		return err
	}
	f.Storm = &Storm{
		Keys: p.stormKeys, GoneS: time.Since(end).Seconds(),
		Writes: during.PerSecond() / before.PerSecond(), P99: during.P99.Seconds() / before.P99.Seconds(),
	}
	fmt.Fprintf(p.progress, "%s: %d sessions were gone after %.2f s, writes meanwhile %.2fx, p99 %.2fx\n", name, f.Storm.Keys, f.Storm.GoneS, f.Storm.Writes, f.Storm.P99)
	return nil
}

// until is a Conn whose keys expire.
type until struct {
	system.Expirer
	end time.Time
}

func (u until) Put(ctx context.Context, key int, value []byte) error {
	return u.PutUntil(ctx, key, value, u.end)
}

// expired waits until all are gone.
func expired(ctx context.Context, e system.Expirer) error {
	ctx, cancel := context.WithTimeout(ctx, stormTimeout)
	defer cancel()
	for {
		if done, err := e.Expired(ctx); done || err != nil {
			return err
		}
		if err := retry.Sleep(ctx, stormTick); err != nil {
			return err
		}
	}
}
