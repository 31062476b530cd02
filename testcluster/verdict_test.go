// SPDX-License-Identifier: Apache-2.0

package testcluster

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/engine/adapter"
	"github.com/hastate/hastate/internal/engine/preset"
	"github.com/hastate/hastate/internal/testutil/wait"
	"github.com/hastate/hastate/node"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// engine is a model server that says of itself that all is well, always. It has more work than
// it can do, and makes a step between two readings unless it hangs.
type engine struct {
	mu       sync.Mutex // guards all below
	hangs    bool
	steps    uint64
	readings int
}

// set lets the engine hang, or starts it anew.
func (e *engine) set(hangs bool) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.hangs = hangs
	if !hangs {
		e.steps = 0
	}
}

func (e *engine) seen() int {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.readings
}

func (e *engine) Probe(context.Context) preset.Probe {
	return preset.Probe{Reach: preset.Answered, State: pb.InstanceState_INSTANCE_STATE_READY}
}

func (e *engine) Progress(context.Context) (preset.Progress, error) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.readings++
	if !e.hangs {
		e.steps++
	}
	return preset.Progress{Steps: e.steps, Running: 64, Queued: 5000}, nil
}

func (e *engine) Canary(ctx context.Context) error {
	e.mu.Lock()
	hangs := e.hangs
	e.mu.Unlock()
	if hangs {
		<-ctx.Done()
		return ctx.Err()
	}
	return nil
}

func (e *engine) Load(context.Context, *pb.ModelRef) error   { return preset.ErrUnsupported }
func (e *engine) Unload(context.Context, *pb.ModelRef) error { return preset.ErrUnsupported }
func (e *engine) Sleep(context.Context) error                { return preset.ErrUnsupported }
func (e *engine) Wake(context.Context) error                 { return preset.ErrUnsupported }
func (e *engine) Silence(context.Context) error              { return nil }
func (e *engine) Close() error                               { return nil }

// withEngines is a cluster whose engines may stand still for so long.
func withEngines(t *testing.T, interval time.Duration, stall adapter.Stall) (*Cluster, map[string]*engine) {
	t.Helper()
	engines := map[string]*engine{}
	c := New(t, Options{NoInstances: true, Configure: func(cfg *node.Config) {
		e := &engine{}
		engines[cfg.NodeID] = e
		cfg.Instances = []node.InstanceConfig{
			{Group: hastate.DefaultGroup, Address: "127.0.0.1:1", Attach: adapter.Config{
				Kind: "fake", Target: cfg.NodeID, Server: e, Interval: interval, Stall: stall,
			}},
		}
	}})
	c.WaitReady()
	return c, engines
}

// hangs stops the primary's engine until another serves because of that, and returns how long that
// took.
func hangs(
	t *testing.T,
	c *Cluster,
	engines map[string]*engine,
	why string,
) (first, second *Member, next uint64, took time.Duration) {
	t.Helper()
	first, epoch := c.WaitPrimary(0)
	engines[first.ID].set(true)
	begin := time.Now()
	second, next = c.WaitPrimary(epoch)
	if tr := replaced(t, second, epoch); !strings.Contains(tr.GetReason(), why) {
		t.Fatalf("history says %v", tr)
	}
	return first, second, next, time.Since(begin)
}

// An engine that hangs while its server answers every look is found out and replaced within the
// stall time and a second; before, a full queue that moves was no reason for anything.
func TestFailover_EngineHangs(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const (
			stall    = 2 * time.Second
			interval = 100 * time.Millisecond
		)
		c, engines := withEngines(t, interval, adapter.Stall{Prefill: stall})
		primary, epoch := c.WaitPrimary(0)
		e := engines[primary.ID]
		enough := e.seen() + 2*int(stall/interval)
		wait.Until(t, Patience, func() error {
			if n := e.seen(); n < enough {
				return fmt.Errorf("the counters were read %d times, not %d", n, enough)
			}
			return nil
		})
		stays(t, c, primary, epoch)
		first, second, _, took := hangs(t, c, engines, "no progress for 2s")
		wantReason(t, second, first, "no progress for 2s")
		if took > stall+time.Second {
			t.Errorf("replaced %v after it hung", took)
		}
	})
}

// wantReason waits until the record of an instance, as people see it in its status, says why.
func wantReason(t *testing.T, at, of *Member, why string) {
	t.Helper()
	wait.Until(t, Patience, func() error { return recordSays(at, of, why) })
}

func recordSays(at, of *Member, why string) error {
	for _, in := range at.Node().Machine().Instances(hastate.DefaultGroup) {
		if in.GetNodeId() == of.ID &&
			in.GetState() == pb.InstanceState_INSTANCE_STATE_FAILED &&
			strings.Contains(in.GetReason(), why) {
			return nil
		}
	}
	return fmt.Errorf("the record of %s does not say %q", of.ID, why)
}

// TestSwitchover_EngineOfTheTargetHangs: its server answers and says that it is READY. The primary
// goes on as if nothing had been, and another standby can take over.
func TestSwitchover_EngineOfTheTargetHangs(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c, engines := withEngines(t, 100*time.Millisecond, adapter.Stall{
			Prefill: time.Hour,
			Idle:    500 * time.Millisecond,
		})
		primary, _ := c.WaitPrimary(0)
		stuck := c.Others(primary)[0]
		engines[stuck.ID].set(true)
		groups := pb.NewGroupServiceClient(dial(t, primary))
		_, err := groups.Switchover(within(t), &pb.SwitchoverRequest{To: stuck.ID})
		if err == nil || !strings.Contains(err.Error(), "a canary failed") {
			t.Fatalf("to %s: %v", stuck.ID, err)
		}
		ordered(t, c, func(*Member, uint64) error {
			_, err := groups.Switchover(within(t), &pb.SwitchoverRequest{Reason: "to whoever can"})
			return err
		})
		for _, tr := range primary.Node().Machine().History(hastate.DefaultGroup, 100) {
			if tr.GetTo() == stuck.ID {
				t.Errorf("%s was granted the group: %s", stuck.ID, tr.GetReason())
			}
		}
	})
}
