// SPDX-License-Identifier: Apache-2.0

package main

import (
	"fmt"
	"strconv"
	"strings"

	"github.com/hastate/hastate/bench/failover"
	"github.com/hastate/hastate/bench/report"
)

// disk is how long a block takes to the disk.
type disk struct {
	P50Ms float64 `json:"p50_ms"`
	P99Ms float64 `json:"p99_ms"`
}

// found is all that was measured.
type found struct {
	plan *plan
	// Fdatasync of each repetition.
	Fdatasync []disk       `json:"fdatasync"`
	Runs      []report.Run `json:"runs"`
	// States of clusters with much in them.
	States []State `json:"states,omitempty"`
	// Storm, if it was measured.
	Storm *Storm `json:"storm,omitempty"`
	// Idle, if it was measured.
	Idle *failover.Idle `json:"idle,omitempty"`
	// LeftOut are systems that could not be run, and why.
	LeftOut map[string]string `json:"left_out,omitempty"`
}

// add keeps a run, and tells it.
func (f *found) add(r report.Run) {
	r.Load = load()
	f.Runs = append(f.Runs, r)
	fmt.Fprintf(f.plan.progress, "%d/%d  %-22s %-9s %4d clients  %8.0f/s  p50 %.2f  p99 %.2f  max %.1f ms  %4.0f us\n",
		r.Repetition+1, f.plan.repetitions, r.System, r.Work, r.Clients, r.PerSecond, r.P50Ms, r.P99Ms, r.MaxMs, r.CPUMicros)
}

// leaveOut tells once why a system is not measured.
func (f *found) leaveOut(name, why string) {
	if _, told := f.LeftOut[name]; told {
		return
	}
	if f.LeftOut == nil {
		f.LeftOut = map[string]string{}
	}
	f.LeftOut[name] = why
	fmt.Fprintf(f.plan.progress, "%s is left out: %s\n", name, why)
}

// summary is the last line: ratios of the first system, ours divided by theirs.
func (f *found) summary() map[string]any {
	all := map[string]any{}
	if len(f.plan.systems) == 0 {
		return all
	}
	ours := f.plan.systems[0]
	value := size(f.plan.valueBytes)
	put := func(name string, ratios map[string]float64) {
		if len(ratios) > 0 {
			all[name] = ratios
		}
	}
	perSecond := func(r report.Run) float64 { return r.PerSecond }
	p99 := func(r report.Run) float64 { return r.P99Ms }
	for _, theirs := range f.plan.systems[1:] {
		short := short(theirs)
		put("writes_"+value+"_vs_"+short, report.Ratios(f.Runs, workPut, ours, theirs, perSecond))
		put("writes_"+value+"_p99_vs_"+short, report.Ratios(f.Runs, workPut, ours, theirs, p99))
		for watchers, ratio := range report.Ratios(f.Runs, workWatch, ours, theirs, func(r report.Run) float64 { return r.P50Ms }) {
			n, _ := strconv.Atoi(watchers) // Ratios made it of a number
			all["watch_"+thousands(n)+"_vs_"+short] = ratio
		}
		put("reads_vs_"+short, report.Ratios(f.Runs, workGet, ours, theirs, perSecond))
	}
	put("reads_vs_echo", report.Ratios(f.echoed(workGet), workGet, ours, echo, perSecond))
	put("primary_reads_vs_echo", report.Ratios(f.echoed(workPrimary), workPrimary, ours, echo, perSecond))
	used := map[string]float64{}
	for _, r := range f.Runs {
		if r.System == ours && r.Work == workPut {
			used[fmt.Sprint(r.Clients)] = 0
		}
	}
	for clients := range used {
		var values []float64
		for _, r := range f.Runs {
			if r.System == ours && r.Work == workPut && fmt.Sprint(r.Clients) == clients {
				values = append(values, r.CPUMicros)
			}
		}
		used[clients] = report.Median(values)
	}
	put("write_server_cpu_us", used)
	large, small, five := f.plan.shapes()
	cpu := func(r report.Run) float64 { return r.CPUMicros }
	put("write_cpu_"+thousands(large.keys)+"_vs_"+thousands(small.keys), report.Ratios(f.Runs, workScale, large.name, small.name, cpu))
	put("write_cpu_5_vs_3_nodes", report.Ratios(f.Runs, workScale, five.name, large.name, cpu))
	if len(f.States) > 0 {
		all["state_"+thousands(f.plan.stateKeys)] = f.states()
	}
	if f.Storm != nil {
		all["storm"] = f.Storm
	}
	if f.Idle != nil {
		all["idle"] = f.Idle
	}
	if len(f.LeftOut) > 0 {
		all["left_out"] = f.LeftOut
	}
	return all
}

// short is the name of a system in those of figures.
func short(name string) string {
	return strings.ReplaceAll(name, "-", "_")
}

// thousands writes 5000 as 5k and a million as 1m.
func thousands(n int) string {
	switch {
	case n > 0 && n%1_000_000 == 0:
		return strconv.Itoa(n/1_000_000) + "m"
	case n > 0 && n%1000 == 0:
		return strconv.Itoa(n/1000) + "k"
	}
	return strconv.Itoa(n)
}

// echoed are the runs with the echo as if it were some work.
func (f *found) echoed(work string) []report.Run {
	var all []report.Run
	for _, r := range f.Runs {
		if r.System == echo {
			r.Work = work
		}
		all = append(all, r)
	}
	return all
}

// size in the form of a name.
func size(bytes int) string {
	if bytes%1024 == 0 {
		return fmt.Sprintf("%dk", bytes/1024)
	}
	return fmt.Sprintf("%db", bytes)
}
