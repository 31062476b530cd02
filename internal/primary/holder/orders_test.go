// SPDX-License-Identifier: Apache-2.0

package holder_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hastate/hastate/election"
	"github.com/hastate/hastate/internal/primary/holder"
	"github.com/hastate/hastate/internal/primary/holder/holdertest"
	"github.com/hastate/hastate/internal/testutil/wait"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// lateClock is a server whose clock readings arrive late, as when this process is not scheduled for
// a while.
type lateClock struct {
	*holdertest.Server
	by time.Duration
}

func (s lateClock) Clock(ctx context.Context, d time.Duration) (uint64, time.Duration, error) {
	defer wait.Elapse(s.by)
	return s.Server.Clock(ctx, d)
}

// TestHolderReadsTheServersClockFirst: the lease that a server is told of, counted from
// the reading that it comes with, ends before the holder's own fence does, however long
// the time between the two readings.
func TestHolderReadsTheServersClockFirst(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		server := holdertest.NewServer()
		server.Capable(pb.Capability_CAPABILITY_LEASE)
		const pause = 50 * time.Millisecond
		server.ShowClock(func() (uint64, time.Duration, error) { return wait.Clock().Now().Micros(), 0, nil })
		s := newStand(t, slow(), nil, server, func(c *holder.Config) { c.Instance = lateClock{server, pause} })
		s.grant(7)
		s.phase(serving)
		wait.Until(t, patience, func() error {
			if len(server.Promotions()) < 3 {
				return errors.New("not renewed yet")
			}
			return nil
		})
		// What is left of a lease when its order is worked out is less than the whole of it
		// by the pause, if the server's clock was read before it.
		longest := election.HolderTTL(slow().Lease) - slow().FenceMargin - pause
		for i, p := range server.Promotions() {
			if p.Clock == 0 || p.Lease > longest {
				t.Errorf(
					"order %d: %v from the reading %d, more than %v: the holder read its own clock first",
					i,
					p.Lease,
					p.Clock,
					longest,
				)
			}
		}
	})
}

// TestHolderEarlierReading: what has passed since a reading is no loss to the server, up to half a
// lease: clocks may go at different rates for no longer than that.
func TestHolderEarlierReading(t *testing.T) {
	full := election.HolderTTL(slow().Lease) - slow().FenceMargin
	half := slow().Lease / 2
	for _, c := range []struct{ age, counts time.Duration }{{half / 2, half / 2}, {half + time.Second, half}} {
		server := holdertest.NewServer()
		server.Capable(pb.Capability_CAPABILITY_LEASE)
		server.ShowClock(func() (uint64, time.Duration, error) { return 1000, c.age, nil })
		s := newStand(t, slow(), nil, server, nil)
		s.grant(7)
		s.phase(serving)
		wait.Until(t, patience, func() error {
			var newest time.Duration
			for i, p := range server.Promotions() {
				if p.Lease > full+c.counts {
					t.Fatalf("order %d: %v from a reading that is %v old: it ends after the lease", i, p.Lease, c.age)
				}
				newest = p.Lease
			}
			if newest <= full+c.counts/2 {
				return fmt.Errorf("the newest order is for %v from a reading that is %v old", newest, c.age)
			}
			return nil
		})
	}
}

// TestHolderOldReading: a server is not sent an order of which it must count that it is
// over, nor one that it would count from the receipt.
func TestHolderOldReading(t *testing.T) {
	for name, show := range map[string]func() (uint64, time.Duration, error){
		"older than what is left":       func() (uint64, time.Duration, error) { return 1, time.Hour, nil },
		"it is not known if it has one": func() (uint64, time.Duration, error) { return 0, 0, errors.New("no answer") },
	} {
		t.Run(name, func(t *testing.T) {
			server := holdertest.NewServer()
			server.ShowClock(show)
			s := newStand(t, slow(), nil, server, nil)
			s.grant(7)
			if g := s.phase(vacant); !strings.Contains(g.GetReleaseReason(), "promotion failed") {
				t.Errorf("released because %q", g.GetReleaseReason())
			}
			if n := len(server.Promotions()); n != 0 {
				t.Errorf("%d orders were sent", n)
			}
		})
	}
}

// TestHolderGuarded: a server's work ends without this process only if it counts the lease, or if
// somebody else can end it.
func TestHolderGuarded(t *testing.T) {
	for name, c := range map[string]struct{ counts, kept, want bool }{
		"neither": {}, "it counts": {counts: true, want: true}, "it has a keeper": {kept: true, want: true},
	} {
		t.Run(name, func(t *testing.T) {
			server := holdertest.NewServer()
			if c.counts {
				server.Capable(pb.Capability_CAPABILITY_LEASE)
			}
			s := newStand(t, slow(), nil, server, func(cfg *holder.Config) {
				if !c.kept {
					cfg.Kill = nil
				}
			})
			s.grant(7)
			s.phase(serving) // what the server can do is known by then, or soon
			wait.Until(t, patience, func() error {
				if got := s.h.Status().Guarded; got != c.want {
					return fmt.Errorf("guarded: %t, want %t", got, c.want)
				}
				return nil
			})
		})
	}
}
