// SPDX-License-Identifier: Apache-2.0

package client

import (
	"context"
	"fmt"
	"time"

	"google.golang.org/grpc"

	"github.com/hastate/hastate"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// giveBackTimeout is how much longer Close may take for the sake of the cluster.
const giveBackTimeout = 500 * time.Millisecond

// generation is one writer's number. The sequence numbers below acked are all
// answered or given up; a copy of a given-up operation that is still on its way
// is refused by the cluster once acked is known there.
type generation struct {
	client uint64
	window uint64
	next   uint64
	acked  uint64
	over   map[uint64]struct{} // above acked
}

func (g *generation) answered(seq uint64) {
	if seq != g.acked {
		g.over[seq] = struct{}{}
		return
	}
	for g.acked++; len(g.over) > 0; g.acked++ {
		if _, ok := g.over[g.acked]; !ok {
			return
		}
		delete(g.over, g.acked)
	}
}

// number gets a new generation whenever writes wait for one, until ctx ends. Reads, and
// the stream, go on meanwhile.
func (w *writer) number(ctx context.Context) {
	back := newBackoff()
	patience := w.c.opts.AttemptTimeout
	for {
		select {
		case <-w.unnumbered:
		case <-ctx.Done():
			return
		}
		w.mu.Lock()
		there := w.gen != nil
		w.mu.Unlock()
		if there {
			continue
		}
		err := w.open(ctx, &patience)
		switch {
		case err == nil:
			back.Reset()
			patience = w.c.opts.AttemptTimeout
		case lasting(err), refuses(err): // of all nodes
			w.failUnnumbered(err)
		case back.Wait(ctx) != nil:
			return
		}
		w.poke() // what still waits asks again
	}
}

// open gets a number for a new generation. patience is as for callWithin: what one open has
// learned of slow nodes counts for the next.
func (w *writer) open(ctx context.Context, patience *time.Duration) error {
	ctx, cancel := context.WithTimeout(ctx, DefaultTimeout)
	defer cancel()
	var resp *pb.OpenClientResponse
	err := w.c.callWithin(
		ctx,
		Repeatable,
		patience,
		func(ctx context.Context, cc grpc.ClientConnInterface) (err error) {
			resp, err = pb.NewSessionServiceClient(cc).OpenClient(ctx, &pb.OpenClientRequest{Name: w.c.opts.Name})
			if err != nil && !refuses(err) { // those who wait may end before this does, and want to know why
				w.mu.Lock()
				w.last = hastate.FromStatus(err)
				w.mu.Unlock()
			}
			return err
		},
	)
	if err != nil {
		return fmt.Errorf("open a writer: %w", err)
	}
	window := min(uint64(resp.GetWindow()), hastate.MaxClientWindow)
	if window == 0 {
		return fmt.Errorf("open a writer: %w: the node allows no requests in flight", hastate.ErrInvalid)
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.gen = &generation{client: resp.GetClient(), window: window, next: 1, acked: 1, over: make(map[uint64]struct{})}
	return nil
}

// giveBack frees the writer's number, unless something sent under it was not answered:
// the cluster keeps a number for an hour, and only so many. It may fail.
func (w *writer) giveBack() {
	w.mu.Lock()
	gen := w.gen
	if gen == nil || len(w.queue) > 0 || gen.acked != gen.next {
		w.mu.Unlock()
		return
	}
	w.gen = nil // Nothing more is sent under it.
	w.mu.Unlock()
	ctx, cancel := context.WithTimeout(w.c.ctx, giveBackTimeout)
	defer cancel()
	err := w.c.call(ctx, Repeatable, func(ctx context.Context, cc grpc.ClientConnInterface) error {
		_, err := pb.NewSessionServiceClient(cc).CloseClient(ctx, &pb.CloseClientRequest{
			Client:  gen.client,
			LastSeq: gen.next - 1,
		})
		return err
	})
	if err != nil {
		w.c.log.Debug("cannot release the writer's client id", "client", gen.client, "error", err)
	}
}
