// SPDX-License-Identifier: Apache-2.0

package dashboard

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/observe/describe"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

const (
	sampleInterval, plotted = 10 * time.Second, time.Hour
	// plotWidth and plotHeight are the viewBox in panels.html.
	plotWidth, plotHeight = 3600, 100
)

// series are the plots, in the order of sample.values.
var series = [...]struct{ title, level string }{
	{"Requests per minute", good},
	{"Queued at gates", planned},
	{"Mean time to first token", planned},
	{"Failures per minute", bad},
}

const firstTokenSeries = 2

// sample is one group at one time. Counts are those of the minute before it.
type sample struct {
	at     time.Time
	values [len(series)]uint64
	// epoch is that of the primary, and changed is set if a new one took over since the previous
	// sample.
	epoch   uint64
	changed bool
}

// history has each group's samples of the last hour. It lasts as long as the dashboard's process.
type history struct {
	mu      sync.Mutex
	latest  time.Time
	byGroup map[string][]sample
}

func (h *history) due(now time.Time) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return now.Sub(h.latest) >= sampleInterval
}

// add records a status, unless the last one is recent.
func (h *history) add(st *pb.StatusResponse, now time.Time) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if now.Sub(h.latest) < sampleInterval {
		return
	}
	byGroup := map[string][]sample{}
	for _, g := range st.GetGroups() {
		old := h.byGroup[g.GetName()]
		s := sampleOf(g, st, now)
		s.changed = len(old) > 0 && old[len(old)-1].epoch != 0 && s.epoch > old[len(old)-1].epoch
		byGroup[g.GetName()] = append(slices.DeleteFunc(old, func(s sample) bool { return now.Sub(s.at) > plotted }), s)
	}
	h.latest = now
	h.byGroup = byGroup
}

func sampleOf(g *pb.Group, st *pb.StatusResponse, now time.Time) sample {
	var requests, failures, timed, firstTokens uint64
	add := func(gate *pb.GateTraffic) {
		t := gate.GetByGroup()[g.GetName()]
		served := t.GetRequests().GetServed()
		failed := t.GetRequests().GetFailed() + t.GetRequests().GetServerErrors()
		requests = requests + served + failed
		failures += failed
		if t.GetFirstTokenMs() > 0 {
			timed += served
			firstTokens += served * t.GetFirstTokenMs()
		}
	}
	for _, gate := range st.GetGates() {
		add(gate.GetTraffic())
	}
	for _, gate := range st.GetAppGates() {
		add(gate.GetTraffic())
	}
	return sample{
		at:     now,
		epoch:  g.GetEpoch(),
		values: [...]uint64{requests, describe.NewPool(g, st).Queued, firstTokens / max(1, timed), failures},
	}
}

// keepSampling fills the history while no page asks for the status, until ctx ends.
func (s *Server) keepSampling(ctx context.Context) {
	retry.Every(ctx, sampleInterval/2, func() {
		if s.history.due(time.Now()) {
			query, cancel := context.WithTimeout(ctx, sampleInterval)
			defer cancel()
			_, _ = s.status(query, "") // a failure leaves a gap
		}
	})
}

type plotsView struct {
	Plots []plotView
	// Changes are the positions of the changes of primary.
	Changes []int
}

type plotView struct {
	Title string
	Level string
	Now   string
	Peak  string
	// Path is the d attribute of the line.
	Path string
}

func (s *Server) plots(_ context.Context, group string) (any, error) {
	if group == "" {
		return nil, errNoGroup
	}
	s.history.mu.Lock()
	defer s.history.mu.Unlock()
	return newPlots(s.history.byGroup[group], time.Now()), nil
}

func newPlots(samples []sample, now time.Time) (v plotsView) {
	x := func(s sample) int { return int(plotWidth - plotWidth*now.Sub(s.at)/plotted) }
	for _, s := range samples {
		if s.changed {
			v.Changes = append(v.Changes, x(s))
		}
	}
	for i, kind := range series {
		var peak, last uint64
		for _, s := range samples {
			peak = max(peak, s.values[i])
			last = s.values[i]
		}
		p := plotView{Title: kind.title, Level: kind.level, Now: fmt.Sprint(last), Peak: fmt.Sprint(peak)}
		if i == firstTokenSeries {
			p.Now = duration(last)
			p.Peak = duration(peak)
		}
		var path []byte
		var drawn time.Time
		for _, s := range samples {
			if i == firstTokenSeries && s.values[i] == 0 { // there was no request to time
				continue
			}
			command := "L%d %d"
			if s.at.Sub(drawn) > 3*sampleInterval {
				command = "M%d %dh0" // after a gap; h0 draws a dot
			}
			path = fmt.Appendf(path, command, x(s), plotHeight-plotHeight*s.values[i]/max(1, peak))
			drawn = s.at
		}
		p.Path = string(path)
		v.Plots = append(v.Plots, p)
	}
	return v
}
