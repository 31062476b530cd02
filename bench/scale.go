// SPDX-License-Identifier: Apache-2.0

package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"

	"github.com/hastate/hastate/bench/system"
)

const (
	workScale = "scale"
	// fewKeys are those of a cluster with little in it.
	fewKeys = 1000
	// agingWriters write at once before a cluster is measured.
	agingWriters = 1024
)

// shape is a cluster of hastate whose writes are compared with those of another.
type shape struct {
	name        string
	nodes, keys int
}

// shapes are a cluster with much in it, the same with little, and the same with more nodes.
func (p *plan) shapes() (large, small, five shape) {
	return shape{"large-state", 3, p.stateKeys}, shape{"small-state", 3, fewKeys}, shape{"five-nodes", 5, p.stateKeys}
}

// scale measures how the cost of a write grows. The clusters are there at the same time and take turns within seconds: the speed of a
// machine changes more from minute to minute than they differ.
func (f *found) scale(ctx context.Context, name string) error {
	ours, isOurs := f.ours(name, workScale)
	if !isOurs {
		return nil
	}
	large, small, five := f.plan.shapes()
	return f.withAll(ctx, ours, []shape{small, large, five}, nil)
}

// withAll starts and ages the clusters of the shapes that have none yet, and then measures all.
func (f *found) withAll(ctx context.Context, s system.Hastate, shapes []shape, clusters []*system.Cluster) error {
	if len(clusters) == len(shapes) {
		return f.inTurns(ctx, shapes, clusters)
	}
	p, of := f.plan, shapes[len(clusters)]
	s.Nodes = of.nodes
	return p.started(ctx, s, func(c *system.Cluster) error {
		if err := p.age(ctx, c, of); err != nil {
			return fmt.Errorf("fill %s: %w", of.name, err)
		}
		return f.withAll(ctx, s, shapes, append(clusters, c))
	})
}

// age writes each key, and then as many at random as a large state has, and a tenth. From then on a write costs what it will for ever: the log
// uses its files again, and the state file has to be rid of as much as is added.
func (p *plan) age(ctx context.Context, c *system.Cluster, of shape) (err error) {
	again := p.stateKeys + p.stateKeys/10
	fmt.Fprintf(p.progress, "%s: %d nodes, writing %d keys of %d bytes, and %d times over them\n", of.name, of.nodes, of.keys, p.valueBytes, again)
	conn, err := c.Connect(ctx)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, conn.Close()) }()
	value := bytes.Repeat([]byte("v"), p.valueBytes)
	if err := fill(ctx, []system.Conn{conn}, of.keys, agingWriters, value); err != nil {
		return err
	}
	return fill(ctx, []system.Conn{atRandom{conn, of.keys}}, again, agingWriters, value)
}

// atRandom writes to one of some keys, whichever it is told.
type atRandom struct {
	system.Conn
	keys int
}

func (a atRandom) Put(ctx context.Context, _ int, value []byte) error {
	return a.Conn.Put(ctx, rand.IntN(a.keys), value)
}

func (f *found) inTurns(ctx context.Context, shapes []shape, clusters []*system.Cluster) error {
	for repetition := range f.plan.repetitions {
		for _, clients := range f.plan.clients {
			for i, of := range shapes {
				if err := f.one(ctx, clusters[i], turn{of.name, workScale, of.keys, clients, repetition}); err != nil {
					return fmt.Errorf("%s, %d clients: %w", of.name, clients, err)
				}
			}
		}
	}
	return nil
}
