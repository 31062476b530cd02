// SPDX-License-Identifier: Apache-2.0

package raftnode

import (
	"bytes"
	"errors"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hastate/hastate/election"
	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/internal/testutil/wait"
)

// What is seen once, by a process that stood still perhaps, does not count.
func TestRepeated(t *testing.T) {
	var r repeated
	for i, look := range []struct{ now, counts bool }{
		{true, false},
		{false, false},
		{true, false},
		{true, true},
		{true, true},
		{false, false},
	} {
		if got := r.seen(look.now); got != look.counts {
			t.Errorf("look %d: %v", i, got)
		}
	}
}

// A host that is suspended again and again is named once in ten minutes, and a write that was under
// way is not called slow for it.
func TestStoodStill(t *testing.T) {
	var said bytes.Buffer
	fake := &clock.Fake{}
	n := &Node{log: slog.New(slog.NewTextHandler(&said, nil)), cfg: Config{Clock: fake, Profile: election.Lan}}
	interval := election.Lan.Heartbeat / 3
	for i := range 1500 { // 12 minutes
		fake.Advance(interval)
		if n.stoodStill(interval) {
			t.Fatalf("look %d was in time", i)
		}
		fake.Advance(300*time.Millisecond + interval)
		if !n.stoodStill(interval) {
			t.Fatalf("look %d was late", i)
		}
	}
	text := said.String()
	if strings.Count(text, "process paused") != 2 || !strings.Contains(text, "longest=300ms times=1\n") {
		t.Errorf("the log says %s", text)
	}
}

// TestApart_AfterAPause: a process that has stood still looks again no sooner than after an
// interval, in which a write that was under way may end.
func TestApart_AfterAPause(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const interval = 50 * time.Millisecond
		enough := errors.New("enough")
		var last time.Time
		looks := 0
		err := apart(t.Context(), interval, func() error {
			if since := time.Since(last); looks > 0 && since < interval {
				t.Errorf("look %d came %v after the one before", looks, since)
			}
			// As if it had been stopped for two intervals and a half.
			wait.Elapse(5 * interval / 2)
			last = time.Now()
			looks++
			if looks == 4 {
				return enough
			}
			return nil
		})
		if !errors.Is(err, enough) {
			t.Fatal(err)
		}
	})
}
