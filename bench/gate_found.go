// SPDX-License-Identifier: Apache-2.0

package main

import (
	"fmt"
	"io"
	"math"
	"slices"
	"strconv"
	"text/tabwriter"

	"github.com/hastate/hastate/bench/front"
	"github.com/hastate/hastate/bench/report"
)

// gateFound is all that was measured of gates and others.
type gateFound struct {
	// TLS: it was used on both sides of every front.
	TLS bool `json:"tls,omitempty"`
	// Runs count requests, MiB or events, see requestOf.
	Runs   []report.Run `json:"runs"`
	Memory []memory     `json:"memory,omitempty"`
	// LeftOut are fronts that could not be run, and why.
	LeftOut map[string]string `json:"left_out,omitempty"`
}

// memory is that of a front during one answer.
type memory struct {
	Front   string  `json:"front"`
	MiB     int     `json:"mib"`
	Seconds float64 `json:"seconds"`
	// Resident at evenly spaced points from beginning to end, in MiB; Most of all.
	Resident []float64 `json:"resident_mib"`
	Most     float64   `json:"most_mib"`
}

func (f *gateFound) leaveOut(name, why string) {
	if f.LeftOut == nil {
		f.LeftOut = map[string]string{}
	}
	f.LeftOut[name] = why
}

func p50(r report.Run) float64       { return r.P50Ms }
func p99(r report.Run) float64       { return r.P99Ms }
func perSecond(r report.Run) float64 { return r.PerSecond }

// place is where figures are compared.
type place struct {
	work    string
	clients int
}

// places in the order in which they were measured.
func (f *gateFound) places() []place {
	var all []place
	for _, r := range f.Runs {
		if at := (place{r.Work, r.Clients}); !slices.Contains(all, at) {
			all = append(all, at)
		}
	}
	return all
}

// median over the repetitions, 0 if there are none.
func (f *gateFound) median(at place, name string, figure func(report.Run) float64) float64 {
	var values []float64
	for _, r := range f.Runs {
		if r.System == name && r.Work == at.work && r.Clients == at.clients {
			values = append(values, figure(r))
		}
	}
	return report.Median(values)
}

// added is by how much a median is larger than that of the engine itself, in microseconds.
func (f *gateFound) added(at place, name string, figure func(report.Run) float64) float64 {
	return math.Round(1000 * (f.median(at, name, figure) - f.median(at, front.Direct, figure)))
}

// ratio of a front to HAProxy, 0 if there is none.
func (f *gateFound) ratio(at place, name string, figure func(report.Run) float64) float64 {
	if name == front.HAProxy {
		return 1
	}
	return report.Ratios(f.Runs, at.work, name, front.HAProxy, figure)[strconv.Itoa(at.clients)]
}

// table is for people: medians over the repetitions, and medians of the ratios within each.
func (f *gateFound) table(w io.Writer) error {
	t := tabwriter.NewWriter(w, 0, 0, 2, ' ', tabwriter.AlignRight)
	fmt.Fprintln(t, "work\tclients\tfront\trate\tp50 us\tp99 us\tcpu us\trate/haproxy\tp50/haproxy\tp99/haproxy\t")
	for _, at := range f.places() {
		for _, name := range front.Names() {
			rate := f.median(at, name, perSecond)
			if rate == 0 {
				continue
			}
			fmt.Fprintf(t, "%s\t%d\t%s\t%.0f\t%.0f\t%.0f\t%.1f\t%.2f\t%.2f\t%.2f\t\n", at.work, at.clients, name, rate,
				1000*f.median(at, name, p50), 1000*f.median(at, name, p99), f.median(at, name, func(r report.Run) float64 { return r.CPUMicros }),
				f.ratio(at, name, perSecond), f.ratio(at, name, p50), f.ratio(at, name, p99))
		}
	}
	if err := t.Flush(); err != nil {
		return err
	}
	f.headlines(w)
	return nil
}

// eventsGoal is the lowest acceptable ratio of the gate's events per second to HAProxy's, with TLS.
const eventsGoal = 0.8

// headlines prints the two figures that matter most for streamed completions.
func (f *gateFound) headlines(w io.Writer) {
	if ratio := f.ratio(place{workEvents, eventClients}, front.Gate, perSecond); ratio > 0 && f.TLS {
		fmt.Fprintf(w, "events per second with TLS: the gate has %.2fx of HAProxy (goal: at least %.1fx)\n", ratio, eventsGoal)
	}
	for _, name := range []string{front.Init, front.AppGate, front.BaselineAppGate} {
		peer, tokens, chat, cpu := front.LikeForLike[name], place{workTokens, tokenClients}, place{workChat, 1}, func(r report.Run) float64 { return r.CPUMicros }
		if own, other := f.median(tokens, name, cpu), f.median(tokens, peer, cpu); own > 0 && other > 0 {
			fmt.Fprintf(w, "CPU time per token: %s has %.2fx of %s\n", name, own/other, peer)
		}
		if own, other := f.added(chat, name, p50), f.added(chat, peer, p50); own > 0 && other > 0 && f.median(chat, front.Direct, p50) > 0 {
			fmt.Fprintf(w, "added time to first byte: %s has %.2fx of %s\n", name, own/other, peer)
		}
	}
	for _, at := range f.places() {
		cpu := func(r report.Run) float64 { return r.CPUMicros }
		for _, peer := range []string{front.TwoHAProxies, front.TwoCaddies, front.TwoBare, front.Baseline} {
			if ratio := report.Ratios(f.Runs, at.work, front.Fleet, peer, cpu)[strconv.Itoa(at.clients)]; ratio > 0 {
				fmt.Fprintf(w, "CPU time per request (%s): %s has %.2fx of %s\n", at.work, front.Fleet, ratio, peer)
			}
		}
	}
	for _, at := range []place{{workFirstByte, 1}, {workChat, 1}, {workAgent, 1}} {
		for _, name := range front.Names() {
			if name != front.Direct && f.median(at, name, p50) > 0 && f.median(at, front.Direct, p50) > 0 {
				fmt.Fprintf(w, "time to first byte (%s): %s adds %.0f us (p50), %.0f us (p99)\n", at.work, name, f.added(at, name, p50), f.added(at, name, p99))
			}
		}
	}
}

// summary is the last line: for each front and number of clients, ratios to HAProxy and what it adds to the engine itself.
func (f *gateFound) summary() map[string]any {
	all := map[string]any{}
	put := func(name, system, clients string, value float64) {
		if value == 0 {
			return
		}
		if all[name] == nil {
			all[name] = map[string]map[string]float64{}
		}
		systems := all[name].(map[string]map[string]float64)
		if systems[system] == nil {
			systems[system] = map[string]float64{}
		}
		systems[system][clients] = value
	}
	for _, at := range f.places() {
		clients := strconv.Itoa(at.clients)
		for _, name := range front.Names() {
			if name == front.Direct || f.median(at, name, perSecond) == 0 {
				continue
			}
			if name != front.HAProxy {
				put(at.work+"_rate_vs_haproxy", name, clients, f.ratio(at, name, perSecond))
			}
			if at.work == workFirstByte && f.median(at, front.Direct, perSecond) > 0 {
				put("first_byte_p50_added_us", name, clients, f.added(at, name, p50))
				put("first_byte_p99_added_us", name, clients, f.added(at, name, p99))
			}
			if (at.work == workChat || at.work == workAgent) && f.median(at, front.Direct, perSecond) > 0 {
				put(at.work+"_p50_added_us", name, clients, f.added(at, name, p50))
			}
			if at.work != workSmall {
				continue
			}
			if name != front.HAProxy {
				put("small_p50_vs_haproxy", name, clients, f.ratio(at, name, p50))
				put("small_p99_vs_haproxy", name, clients, f.ratio(at, name, p99))
			}
			if f.median(at, front.Direct, perSecond) > 0 {
				put("small_p50_added_us", name, clients, f.added(at, name, p50))
				put("small_p99_added_us", name, clients, f.added(at, name, p99))
			}
		}
	}
	if f.TLS {
		all["tls"] = true
	}
	resident := map[string][]float64{}
	for _, m := range f.Memory {
		resident[m.Front] = m.Resident
	}
	if len(resident) > 0 {
		all["resident_mib"] = resident
	}
	if len(f.LeftOut) > 0 {
		all["left_out"] = f.LeftOut
	}
	return all
}
