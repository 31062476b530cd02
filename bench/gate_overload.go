// SPDX-License-Identifier: Apache-2.0

package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/hastate/hastate/bench/front"
	"github.com/hastate/hastate/bench/loop"
	"github.com/hastate/hastate/internal/base/retry"
)

// The kinds of work that overload a fleet: at its application gate, and at the gate of a host.
const workOverload, workOverloadMember = "overload", "overload-member"

const (
	// overloadFactor is how many times its capacity a fleet is offered.
	overloadFactor = 3
	// capacityTime is how long that capacity is measured.
	capacityTime = 3 * time.Second
)

// overload gives a fleet one core, and offers it more small requests than it can carry.
func (p *gatePlan) overload(ctx context.Context, fleet *front.Front, work string) error {
	entry := fleet
	if work == workOverloadMember {
		entry = fleet.Member
	}
	if err := p.rig.Confine(fleet); err != nil {
		return err
	}
	cpuAtStart, startErr := fleet.CPU()
	capacity, capacityErr := capacityOf(ctx, entry)
	cpuAtCapacity, cpuErr := fleet.CPU()
	if err := errors.Join(startErr, capacityErr, cpuErr); err != nil {
		return err
	}

	watching, stop := context.WithCancel(ctx)
	defer stop()
	seen := make(chan fleetWatch, 1)
	go func() { seen <- watchFleet(watching, fleet) }()
	from := time.Now().Add(p.warm)
	to := from.Add(p.duration)
	results := make(chan front.Offered, 1)
	go func() { results <- entry.Offer(ctx, entry.Predict(200), overloadFactor*capacity, from, to) }()

	// The clients end with ctx too.
	_ = retry.Sleep(ctx, time.Until(from))
	profiled := p.profile(ctx, fleet, fleet.Name+"-"+work)
	cpuBefore, beforeErr := fleet.CPU()
	_ = retry.Sleep(ctx, time.Until(to))
	cpuAfter, afterErr := fleet.CPU()
	offered := <-results
	stop()
	watch := <-seen

	seconds := p.duration.Seconds()
	fmt.Fprintf(p.progress, "%s, %s: capacity %.0f/s, for %.0f s\n", fleet.Name, work, capacity, seconds)
	describe := func(name string, took []time.Duration) {
		slices.Sort(took)
		rate := float64(len(took)) / seconds
		fmt.Fprintf(p.progress, "  %s %.0f/s (%.2f of the capacity), p50 %v, p99 %v\n", name, rate, rate/capacity,
			loop.Quantile(took, 0.5).Round(time.Millisecond), loop.Quantile(took, 0.99).Round(time.Millisecond))
	}
	describe("served", offered.Served)
	describe("refused", offered.Refused)

	// Unlike the rates, this holds if other programs take a part of the core.
	normalCost := (cpuAtCapacity - cpuAtStart).Seconds() / (capacity * capacityTime.Seconds())
	cost := (cpuAfter - cpuBefore).Seconds() / float64(len(offered.Served))
	fmt.Fprintf(p.progress, "  CPU time for each served request %.0f us, and %.0f us at the capacity (%.2f of it)\n",
		cost*1e6, normalCost*1e6, normalCost/cost)
	fmt.Fprintf(p.progress, "  failed %v, not sent %d\n", offered.Failed, offered.Unsent)
	fmt.Fprintf(p.progress, "  most memory of all processes %.0f MiB, new leases %d, new Raft terms %d, problems %v\n",
		watch.mostMiB, len(watch.epochs)-1, len(watch.terms)-1, watch.problems)
	return errors.Join(ctx.Err(), beforeErr, afterErr, watch.err, profiled(), fleet.Exited())
}

// capacityOf returns how many small requests per second a front serves to workers that wait for each.
func capacityOf(ctx context.Context, f *front.Front) (perSecond float64, err error) {
	conns := make([]*front.Conn, 64)
	for i := range conns {
		if conns[i], err = f.Dial(ctx); err != nil {
			return 0, err
		}
		defer func() { err = errors.Join(err, conns[i].Close()) }()
	}
	request := f.Predict(200)
	ask := func(_ context.Context, client int) error { return conns[client].Ask(request) }
	result, err := loop.Run(ctx, len(conns), capacityTime, ask)
	return result.PerSecond(), err
}

// fleetWatch is what a fleet's processes and metrics have shown.
type fleetWatch struct {
	// epochs and terms have each value that was seen.
	epochs, terms map[float64]bool
	mostMiB       float64
	// problems counts the readings that had each problem of status, such as an ejected server.
	problems map[string]int
	err      error
}

// watchFleet reads a fleet every second, and once more when ctx has ended.
func watchFleet(ctx context.Context, fleet *front.Front) fleetWatch {
	watch := fleetWatch{epochs: map[float64]bool{}, terms: map[float64]bool{}, problems: map[string]int{}}
	watch.read(fleet)
	for ctx.Err() == nil {
		select {
		case <-ctx.Done():
		case <-time.After(time.Second):
		}
		watch.read(fleet)
	}
	return watch
}

func (w *fleetWatch) read(fleet *front.Front) {
	memory, err := fleet.ResidentMiB()
	w.mostMiB = max(w.mostMiB, memory)
	for _, url := range fleet.Metrics {
		err = errors.Join(err, w.readMetrics(url))
	}
	if w.err == nil {
		w.err = err
	}
}

func (w *fleetWatch) readMetrics(url string) error {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return err
	}
	res, err := http.DefaultClient.Do(req)
	if err != nil {
		return err
	}

	lines := bufio.NewScanner(res.Body)
	for lines.Scan() {
		series, text, _ := strings.Cut(lines.Text(), " ")
		value, _ := strconv.ParseFloat(text, 64) // 0 for a comment
		switch name, labels, _ := strings.Cut(series, "{"); {
		case name == "hastate_group_epoch" && value > 0:
			w.epochs[value] = true
		case name == "hastate_raft_term":
			w.terms[value] = true
		case name == "hastate_status_problem" && value > 0:
			code, _, _ := strings.Cut(strings.TrimPrefix(labels, `code="`), `"`)
			w.problems[code]++
		}
	}
	return errors.Join(lines.Err(), res.Body.Close())
}
