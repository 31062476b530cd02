// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/testutil/chaos/rig"
)

// minRatio is the share of the local write throughput that must remain with remote replicas.
const minRatio = 0.8

// sample is the main site under one link condition.
type sample struct {
	writesPerSecond       float64
	lag, status, failover time.Duration
}

// compareLinks prints the medians for each link condition, and returns the throughput with the
// delay relative to that without. The conditions alternate, so that a drifting machine hits all.
func (d *drill) compareLinks(ctx context.Context) (float64, error) {
	names := []string{"local", "delayed", "1% loss", "cut"}
	links := []rig.Policy{{}, {Delay: d.delay}, {Delay: d.delay, Loss: 0.01}, {Cut: true}}
	samples := make([][]sample, len(links))
	for range d.rounds {
		for i, link := range links {
			s, err := d.measure(ctx, link)
			if err != nil {
				return 0, fmt.Errorf("link %s: %w", names[i], err)
			}
			samples[i] = append(samples[i], s)
		}
	}
	rate := func(i int) float64 { return median(samples[i], func(s sample) float64 { return s.writesPerSecond }) }
	fmt.Printf("%-8s %9s %6s %8s %10s %12s\n", "LINK", "WRITES/S", "RATIO", "LAG S", "STATUS MS", "FAILOVER MS")
	for i, all := range samples {
		fmt.Printf("%-8s %9.0f %6.2f %8.1f %10.0f %12.0f\n", names[i], rate(i), rate(i)/rate(0),
			median(all, func(s sample) float64 { return s.lag.Seconds() }),
			median(all, func(s sample) float64 { return 1000 * s.status.Seconds() }),
			median(all, func(s sample) float64 { return 1000 * s.failover.Seconds() }))
	}
	return rate(1) / rate(0), nil
}

func median(samples []sample, of func(sample) float64) float64 {
	var values []float64
	for _, s := range samples {
		values = append(values, of(s))
	}
	slices.Sort(values)
	return values[len(values)/2]
}

// measure writes for one phase, then kills the primary's model server. It leaves a healthy cluster.
func (d *drill) measure(ctx context.Context, link rig.Policy) (s sample, err error) {
	if err := d.setLink(link); err != nil {
		return s, err
	}
	writers := startLoad(ctx, d.client)
	err = retry.Sleep(ctx, d.phase)
	s.writesPerSecond = float64(writers.stop()) / d.phase.Seconds()
	if err != nil {
		return s, err
	}
	begun := time.Now()
	st, err := awaitStatus(ctx, d.main[0], true, anyStatus)
	if err != nil {
		return s, err
	}
	s.status, s.lag = time.Since(begun), worstLag(st)
	g := st.GetGroups()[0]
	primary, ok := d.rig.Host(g.GetHolder())
	if !ok || primary.Index() >= voters {
		return s, fmt.Errorf("the primary %q is not at the main site", g.GetHolder())
	}
	begun = time.Now()
	if err := primary.Model(group).Kill(); err != nil {
		return s, err
	}
	if _, err := awaitStatus(ctx, d.main[0], false, servesAfter(g.GetEpoch())); err != nil {
		return s, err
	}
	s.failover = time.Since(begun)
	if err := primary.StartModel(group); err != nil {
		return s, err
	}
	if link.Cut { // The replicas have to catch up across the delay.
		if err := d.setLink(rig.Policy{Delay: d.delay}); err != nil {
			return s, err
		}
	}
	return s, d.awaitHealthy(ctx, d.main[0], replicas)
}
