// SPDX-License-Identifier: Apache-2.0

package dashboard

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/hastate/hastate/client"
	"github.com/hastate/hastate/internal/observe/trend"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// plotWidth and plotHeight are the viewBox in panels.html.
const plotWidth, plotHeight = 3600, 100

// series describes one plot.
type series struct {
	title string
	level string
	value func(*pb.TrendSample) uint64
	// isTime is set for milliseconds, where 0 means that nothing was measured.
	isTime bool
}

var allSeries = []series{
	{title: "Served per minute", level: good, value: (*pb.TrendSample).GetServed},
	{title: "Failed per minute", level: bad, value: (*pb.TrendSample).GetFailed},
	{title: "Refused or abandoned per minute", level: warning, value: refusedOrAbandoned},
	{title: "Servers serving", level: good, value: (*pb.TrendSample).GetServing},
	{title: "Waiting at gates", level: planned, value: (*pb.TrendSample).GetQueued},
	{title: "Mean time to first token", level: planned, value: (*pb.TrendSample).GetFirstTokenMs, isTime: true},
}

func refusedOrAbandoned(s *pb.TrendSample) uint64 { return s.GetRefused() + s.GetAbandoned() }

type plotsView struct {
	Plots []plotView
	// Times label the start, the middle and the end of the axis, in Unix milliseconds.
	Times []int64
	// Changes are the positions of the changes of primary.
	Changes []int64
}

type plotView struct {
	Title string
	Level string
	Now   string
	Peak  string
	// Path is the d attribute of the line.
	Path string
}

func (s *Server) plots(ctx context.Context, group string) (any, error) {
	if group == "" {
		return nil, errNoGroup
	}
	resp, err := call(ctx, s.nodes.voter(), client.Repeatable, pb.NewDiagnosticsServiceClient,
		pb.DiagnosticsServiceClient.GetTrend, &pb.GetTrendRequest{Group: group, AskOthers: true})
	switch {
	case err != nil:
		return nil, err
	case len(resp.GetSamples()) == 0:
		return nil, notice("There are no samples yet.")
	}
	return newPlots(resp.GetSamples()), nil
}

// newPlots draws at least one sample. The axis ends at the last one, so that it depends only on the
// node's clock.
func newPlots(samples []*pb.TrendSample) plotsView {
	const shortest = 10 * time.Minute
	end := samples[len(samples)-1].GetUnixMs()
	span := min(max(end-samples[0].GetUnixMs(), shortest.Milliseconds()), trend.Kept.Milliseconds())
	start := end - span
	samples = slices.DeleteFunc(samples, func(s *pb.TrendSample) bool {
		return s.GetUnixMs() < start || s.GetUnixMs() > end
	})
	x := func(s *pb.TrendSample) int64 { return plotWidth * (s.GetUnixMs() - start) / span }

	view := plotsView{Times: []int64{start, start + span/2, end}}
	var epoch uint64
	for _, s := range samples {
		if epoch != 0 && s.GetEpoch() > epoch {
			view.Changes = append(view.Changes, x(s))
		}
		epoch = max(epoch, s.GetEpoch())
	}
	for _, kind := range allSeries {
		view.Plots = append(view.Plots, kind.draw(samples, x))
	}
	return view
}

func (kind series) draw(samples []*pb.TrendSample, x func(*pb.TrendSample) int64) plotView {
	var peak, last uint64
	for _, s := range samples {
		last = kind.value(s)
		peak = max(peak, last)
	}

	var path []byte
	var drawn int64
	for _, s := range samples {
		if kind.isTime && kind.value(s) == 0 {
			continue
		}
		command := "L%d %d"
		if s.GetUnixMs()-drawn > 3*trend.Interval.Milliseconds() {
			command = "M%d %dh0" // after a gap; h0 draws a dot
		}
		path = fmt.Appendf(path, command, x(s), plotHeight-plotHeight*kind.value(s)/max(1, peak))
		drawn = s.GetUnixMs()
	}
	return plotView{
		Title: kind.title,
		Level: kind.level,
		Now:   kind.text(last),
		Peak:  kind.text(peak),
		Path:  string(path),
	}
}

func (kind series) text(value uint64) string {
	switch {
	case !kind.isTime:
		return fmt.Sprint(value)
	case value == 0:
		return "-"
	}
	return duration(value)
}
