// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"fmt"
	"os"

	"github.com/hastate/hastate/bench/system"
)

const workPrimary = "primary"

// primary measures how often a cluster with model servers can be asked who serves. Each question is a call of its own, as a gRPC client in
// any language makes it: the Go client would answer from its cache.
func (f *found) primary(ctx context.Context, repetition int) error {
	name := f.plan.systems[0]
	s, isOurs := f.ours(name, workPrimary)
	if !isOurs {
		return nil
	}
	self, err := os.Executable()
	if err != nil {
		return err
	}
	s.Unary, s.Model = true, []string{self, modelVerb}
	return f.plan.started(ctx, s, func(c *system.Cluster) error {
		for _, clients := range f.plan.clients {
			if err := f.one(ctx, c, turn{name, workPrimary, 0, clients, repetition}); err != nil {
				return fmt.Errorf("%d clients: %w", clients, err)
			}
		}
		return nil
	})
}

// ours is the system of a name for some work that others cannot do.
func (f *found) ours(name, work string) (s system.Hastate, isOurs bool) {
	named, _ := f.plan.system(name) // check has seen the name
	if s, isOurs = named.(system.Hastate); !isOurs {
		f.leaveOut(name+" "+work, "that is measured of hastate only")
	}
	return s, isOurs
}
