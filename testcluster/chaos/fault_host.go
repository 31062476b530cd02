// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"errors"
	"fmt"
	"syscall"
	"time"

	"github.com/hastate/hastate/internal/testutil/chaos/rig"
)

const hostFamily = "host"

// hostFaults take one host away from the other hosts and from the clients. They are the default of
// -app-gate.
func hostFaults() []fault {
	kill := func(_ context.Context, s *stage, h *rig.Host) error { return s.kill(true, true, h) }
	hang := func(_ context.Context, s *stage, h *rig.Host) error { return s.signal(syscall.SIGSTOP, true, true, h) }
	return []fault{
		losingHost("host-kill", "is killed", false, kill),
		losingHost("host-hang", "hangs", false, hang),
		losingHost("host-cut", "is cut off", true, isolateHost),
		losingHost("host-vanish", "dies without closing its connections", true, isolateHost, kill),
		losingHost("host-reboot", "shuts down and boots", true, stopNode, isolateHost, kill),
	}
}

// losingHost applies steps to any member, for half a lease to six leases.
func losingHost(kind, verb string, root bool, steps ...func(context.Context, *stage, *rig.Host) error) fault {
	inject := func(ctx context.Context, s *stage, d *draw) (b broken, err error) {
		h, hold := d.host(s), time.Duration(float64(d.lease)*(0.5+5.5*d.Float64()))
		for _, step := range steps {
			err = errors.Join(err, step(ctx, s, h))
		}
		// Healing talks to the node.
		wake := func(context.Context) error { return s.signal(syscall.SIGCONT, true, true, h) }
		return broken{
			what: fmt.Sprintf("%s %s (%v)", h.NodeID(), verb, hold.Round(time.Millisecond)),
			hold: hold,
			then: wake,
		}, err
	}
	return fault{kind: kind, family: hostFamily, root: root, alone: true, what: "any one host " + verb, inject: inject}
}

func isolateHost(_ context.Context, s *stage, h *rig.Host) error {
	these, others := s.sides(one(h))
	return s.both(these, append(others, rig.Hub), rig.Policy{Cut: true})
}

func stopNode(ctx context.Context, _ *stage, h *rig.Host) error {
	if err := h.Node().Signal(syscall.SIGTERM); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, wholeTimeout)
	defer cancel()
	select {
	case <-h.Node().Exited():
		return h.Node().Err()
	case <-ctx.Done():
		return fmt.Errorf("wait for %s to stop: %w", h.NodeID(), ctx.Err())
	}
}
