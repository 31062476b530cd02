// SPDX-License-Identifier: Apache-2.0

package transport

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"time"
)

// TestAwaitFollower: what counts is an answer from now on, which is asked for although Raft has
// nothing to say.
func TestAwaitFollower(t *testing.T) {
	l := lead(t, time.Minute)
	l.idle()
	ctx, cancel := context.WithTimeout(t.Context(), long)
	defer cancel()
	for range 3 { // Raft has something to say at first only
		if err := l.a.AwaitFollower(ctx, "n2", 7); err != nil {
			t.Fatalf("of a peer that follows: %v", err)
		}
	}
	refused := func(why string, index uint64) {
		t.Helper()
		ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
		defer cancel()
		if err := l.a.AwaitFollower(ctx, "n2", index); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("%s: %v", why, err)
		}
	}
	refused("of a peer that has not all", 8)
	l.net.Cut("n1", "n2")
	refused("of a peer that followed a moment ago", 7)
}

// TestAwaitFollower_AsksOnce: a peer that does not answer is not asked over and over, which would
// leave Raft no place in the pipeline. Nor does a node ask whose disk hangs: that ends the
// pipeline.
func TestAwaitFollower_AsksOnce(t *testing.T) {
	var stalled atomic.Bool
	l := lead(t, time.Minute, func(o *Options) { o.Serving = func() bool { return !stalled.Load() } })
	// Without Raft's idle calls: one that came while the disk hangs would end the pipeline, and
	// rightly.
	l.a.KeepNothing(time.Hour)
	if err := l.append(1, 6); err != nil {
		t.Fatal(err)
	}
	l.answered()
	await := func() {
		t.Helper()
		ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
		defer cancel()
		if err := l.a.AwaitFollower(ctx, "n2", 7); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("%v", err)
		}
	}
	stalled.Store(true)
	await()
	stalled.Store(false)
	if p, _ := l.pipeline.(*pipeline); p.ctx.Err() != nil {
		t.Fatalf("the pipeline has ended: %v", context.Cause(p.ctx))
	}
	held, before := l.net.HoldResponses("n1", "n2", KindPipeline), l.net.Sent("n1", "n2", KindPipeline)
	defer held.Release()
	await()
	if n := l.net.Sent("n1", "n2", KindPipeline) - before; n > 2 {
		t.Errorf("the peer was asked %d times", n)
	}
}
