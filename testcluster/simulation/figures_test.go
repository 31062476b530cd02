// SPDX-License-Identifier: Apache-2.0

package simulation

import (
	"errors"
	"math"
	"slices"
)

// samples has what was measured in one or more runs, by subject. Times are in seconds. A seed that
// breaks an invariant adds a 1 under that invariant's name.
type samples map[string][]float64

const (
	failures          = "failed requests"
	timeouts          = "requests that time out"
	firstTokens       = "time to first token"
	urgentFirstTokens = "time to first token of urgent requests"
	openingTokens     = "time to first token of a run's first stream"
	pauses            = "longest pause"
	responseTimes     = "time to an unstreamed response"
	tokensGenerated   = "tokens generated"
	promptTokens      = "prompt tokens read"
	busyPromptTokens  = "prompt tokens read, without ours on idle servers"
	restartTime       = "GPU time lost to restarts"
	brokenTime        = "GPU time lost to hung or wrong servers"
	otherGroupWait    = "time without a server for another model"
)

// figure is a line of the scorecard. Less is better.
type figure struct {
	subject string
	// statistic is "median", "p90", "p99", or empty for the sum.
	statistic string
	// tolerance is the share by which chance may change it, and trifle a further difference that is
	// too small to count. The flag -variant shows what chance does.
	tolerance float64
	trifle    float64
}

var figures = []figure{
	{failures, "", 0.1, 5},
	{timeouts, "", 0.1, 10},
	{firstTokens, "median", 0.1, 0},
	{firstTokens, "p99", 0.5, 0},
	{urgentFirstTokens, "median", 0.25, 0.25},
	{urgentFirstTokens, "p90", 1, 0.25}, // few of them meet a full pool, so the median cannot show who goes first
	{openingTokens, "median", 0.1, 0.05},
	{pauses, "median", 0.1, 0},
	{pauses, "p99", 1, 0},
	{responseTimes, "median", 0.1, 0},
	{responseTimes, "p99", 0.25, 0},
	{tokensGenerated, "", 0.02, 0},
	{promptTokens, "", 0.1, 0},
	{busyPromptTokens, "", 0.1, 0},
	{restartTime, "", 0.1, 90},
	{brokenTime, "", 0.1, 90},
	{otherGroupWait, "", 0.1, 90},
}

// invariantFigures count the seeds that break each invariant.
func invariantFigures() (all []figure) {
	for _, invariant := range invariants {
		all = append(all, figure{subject: invariant, trifle: 2})
	}
	return all
}

func (f figure) String() string {
	if f.statistic == "" {
		return f.subject
	}
	return f.subject + ", " + f.statistic
}

// of returns the figure's value, which is 0 without samples.
func (f figure) of(all samples) (value float64) {
	values := slices.Sorted(slices.Values(all[f.subject]))
	quantile := func(q float64) float64 { return values[int(math.Ceil(q*float64(len(values))))-1] }
	switch {
	case len(values) == 0:
		return 0
	case f.statistic == "median":
		return quantile(0.5)
	case f.statistic == "p90":
		return quantile(0.9)
	case f.statistic == "p99":
		return quantile(0.99)
	}
	for _, v := range values {
		value += v
	}
	return value
}

func (all samples) add(subject string, values ...float64) {
	all[subject] = append(all[subject], values...)
}

// count adds to one of the run's sums.
func (r *run) count(subject string, amount float64) { r.change(func() { r.sums[subject] += amount }) }

// samples returns what a finished run has measured. Every wait counts, also that of a request that
// failed or was given up.
func (r *run) samples() samples {
	all := samples{}
	for subject, sum := range r.sums {
		all.add(subject, sum)
	}
	for _, v := range r.violations {
		all.add(v.invariant, 1)
	}

	var firstStream *result
	for id, j := range r.jobs {
		got := &r.results[id]
		switch first := got.calls[0]; {
		case first.failed() || first.isWrong(j):
			all.add(failures, 1)
		case errors.Is(first.err, errTimedOut):
			all.add(timeouts, 1)
		}
		if !j.stream {
			all.add(responseTimes, (got.lastEnded - got.sent).Seconds())
			continue
		}

		all.add(firstTokens, got.timeToFirstToken().Seconds())
		if j.priority < 0 {
			all.add(urgentFirstTokens, got.timeToFirstToken().Seconds())
		}
		if pause, hadOutput := got.longestPause(); hadOutput {
			all.add(pauses, pause.Seconds())
		}
		if firstStream == nil || got.sent < firstStream.sent {
			firstStream = got
		}
	}
	if firstStream != nil {
		all.add(openingTokens, firstStream.timeToFirstToken().Seconds())
	}
	return all
}
