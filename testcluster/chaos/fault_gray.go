// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/testutil/chaos/rig"
	"github.com/hastate/hastate/internal/testutil/chaos/serving"
)

const (
	grayFamily = "gray"
	// replaceTimeout is how long a primary that does not serve clients may stay.
	replaceTimeout = 30 * time.Second
)

// grayFaults leave every node running. They need -gates.
func grayFaults() []fault {
	const slow, fast = `{"slow_log_ms":300}`, `{"slow_log_ms":0}`
	all := []fault{
		{
			kind: "slow-disks",
			what: "every log write takes 300 ms on all nodes",
			inject: func(ctx context.Context, s *stage, d *draw) (broken, error) {
				return impairDisks(ctx, d, slow, fast, s.members...)
			},
		},
		{
			kind: "slow-leader-disk",
			what: "every log write of the leader takes 300 ms",
			inject: func(ctx context.Context, s *stage, d *draw) (broken, error) {
				if h := s.leader(ctx); h != nil {
					return impairDisks(ctx, d, slow, fast, h)
				}
				return broken{}, errNobody
			},
		},
		{
			kind: "stall-disks",
			what: "log writes hang on all nodes for seven leases",
			inject: func(ctx context.Context, s *stage, d *draw) (broken, error) {
				return impairDisks(ctx, d, stallLog, resumeLog, s.members...)
			},
		},
		{
			kind: "quorum-blip",
			dark: true,
			what: "no node reaches another for 3 s",
			inject: func(ctx context.Context, s *stage, _ *draw) (broken, error) {
				return broken{}, s.dropOut(ctx, 1, 3*time.Second)
			},
		},
		{
			kind: "dropouts",
			dark: true,
			what: "eleven short losses of all links between nodes",
			inject: func(ctx context.Context, s *stage, d *draw) (broken, error) {
				return broken{}, s.dropOut(ctx, 11, d.lease*5/4)
			},
		},
		{
			kind: "block-gate",
			root: true,
			dark: true,
			what: "no other node reaches the primary's gate",
			inject: func(ctx context.Context, s *stage, _ *draw) (broken, error) {
				_, err := s.breakPrimary(ctx, func(h *rig.Host) error {
					return s.between(s.memberIndexes(), []int{h.Index()}, rig.Policy{BlockPort: rig.GatePort})
				})
				return broken{}, err
			},
		},
		{
			kind:   serving.FailRequests,
			dark:   true,
			what:   "the primary passes health checks but responds with 500",
			inject: failRequests,
		},
		{
			kind: "crash-engine",
			what: "the primary's model server crashes",
			inject: func(ctx context.Context, s *stage, _ *draw) (broken, error) {
				_, err := s.breakPrimary(ctx, func(h *rig.Host) error { return h.BreakEngine(serving.Crash) })
				return broken{}, err
			},
		},
		{kind: "reload", what: "the primary's node reloads, and then another one", inject: reloadNodes},
	}
	for i, f := range all {
		all[i].family, all[i].weight, all[i].alone, all[i].must = grayFamily, 2, true, true
		all[i].inject = func(ctx context.Context, s *stage, d *draw) (broken, error) {
			_ = retry.Sleep(ctx, d.lease) // only streams that began in this round are judged
			b, err := f.inject(ctx, s, d)
			b.what = f.what
			return b, errors.Join(err, retry.Sleep(ctx, d.lease))
		}
	}
	return all
}

// failRequests lasts until the primary is replaced. A balanced route needs no new primary to avoid
// it.
func failRequests(ctx context.Context, s *stage, d *draw) (_ broken, err error) {
	var h *rig.Host
	if !s.o.init {
		h, err = s.breakPrimary(ctx, func(h *rig.Host) error { return h.BreakEngine(serving.FailRequests) })
	} else if h = s.primary(ctx, s.groups[0]); h != nil {
		err = errors.Join(h.BreakEngine(serving.FailRequests), retry.Sleep(ctx, 4*d.lease))
	}
	if h == nil {
		return broken{}, errNobody
	}
	return broken{}, errors.Join(err, h.BreakEngine(serving.Crash)) // the operator restarts it
}

func reloadNodes(ctx context.Context, s *stage, d *draw) (broken, error) {
	h := s.primary(ctx, s.groups[0])
	if h == nil {
		return broken{}, errNobody
	}
	ctx, cancel := context.WithTimeout(ctx, wholeTimeout)
	defer cancel()
	if err := h.Reload(ctx); err != nil {
		return broken{}, err
	}
	return broken{}, d.other(s, h).Reload(ctx)
}

// impairDisks lasts longer than the availability check lets a group go without service.
func impairDisks(ctx context.Context, d *draw, fault, repair string, hosts ...*rig.Host) (broken, error) {
	control := func(body string) (err error) {
		for _, h := range hosts {
			err = errors.Join(err, h.Control(ctx, []byte(body)))
		}
		return err
	}
	return broken{}, errors.Join(control(fault), retry.Sleep(ctx, (darkLeases+1)*d.lease), control(repair))
}

func (s *stage) memberIndexes() (all []int) {
	for _, h := range s.members {
		all = append(all, h.Index())
	}
	return all
}

func (s *stage) dropOut(ctx context.Context, times int, length time.Duration) (err error) {
	all := s.memberIndexes()
	for ; times > 0 && err == nil; times-- {
		err = errors.Join(
			s.between(all, all, rig.Policy{Cut: true}),
			retry.Sleep(ctx, length),
			s.between(all, all, rig.Policy{}),
			s.waitWhole(ctx),
		)
	}
	return err
}

// breakPrimary injects a fault at the primary and waits until it is replaced.
func (s *stage) breakPrimary(ctx context.Context, inject func(*rig.Host) error) (*rig.Host, error) {
	h := s.primary(ctx, s.groups[0])
	if h == nil {
		return nil, errNobody
	}
	if err := inject(h); err != nil {
		return h, err
	}
	ctx, cancel := context.WithTimeout(ctx, replaceTimeout)
	defer cancel()
	if err := retry.Poll(ctx, 100*time.Millisecond, func() bool { return len(s.elsewhere(ctx, h)) > 0 }); err != nil {
		return h, fmt.Errorf("the primary %s was not replaced: %w", h.NodeID(), err)
	}
	return h, nil
}

// applicable removes the faults that need the other kind of deployment.
func applicable(all []fault, gates bool) ([]fault, error) {
	needGRPCServer := []string{
		"kill-model", "pause-model", "late-promote", "late-grant", "cut-uncounted", "pause-lost", "older-copy",
	}
	left := slices.DeleteFunc(slices.Clone(all), func(f fault) bool {
		if gates {
			return f.family == modelFamily || slices.Contains(needGRPCServer, f.kind)
		}
		return f.family == grayFamily
	})
	if len(left) == 0 && len(all) > 0 {
		return nil, fmt.Errorf("these faults need -gates=%t", !gates)
	}
	return left, nil
}
