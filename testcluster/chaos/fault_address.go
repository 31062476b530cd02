// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"time"

	"github.com/hastate/hastate/internal/base/retry"
)

// shuffleAddresses restarts two or more nodes at each other's addresses, one after the other, as
// a container runtime does. The others keep running and still have the old addresses.
func shuffleAddresses(_ context.Context, s *stage, d *draw) (broken, error) {
	hosts := d.shuffled(s)[:2+d.IntN(len(s.members)-1)]
	b := broken{what: names(hosts) + " restart with each other's addresses"}
	if err := s.kill(true, true, hosts...); err != nil {
		return b, err
	}
	first := hosts[0]
	for _, h := range hosts[1:] {
		if err := first.SwapNode(h); err != nil {
			return b, err
		}
		s.starts[first], s.starts[h] = s.starts[h], s.starts[first]
	}
	b.then = func(ctx context.Context) error {
		for _, h := range hosts {
			if err := s.startHost(h); err != nil {
				return err
			}
			if err := retry.Sleep(ctx, time.Duration(d.Float64()*float64(d.lease))); err != nil {
				return err
			}
		}
		return nil
	}
	return b, nil
}
