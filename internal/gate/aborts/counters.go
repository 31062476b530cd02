// SPDX-License-Identifier: Apache-2.0

package aborts

import (
	"context"
	"errors"
	"net/http"
	"sync/atomic"
	"time"

	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/engine/kinds"
)

const (
	// maxBaselineAge is how old a reading may be that serves as the baseline of a new request.
	maxBaselineAge = time.Second
	// endingDelay is how long after counting a response a server may send its ending.
	endingDelay = time.Second
	// Between two readings, a server rests for restFactor times as long as the first one took, up
	// to maxRest. It renders its metrics in the process that also streams its responses.
	restFactor, maxRest = 9, 250 * time.Millisecond
	// timeoutPause is how long the metrics are left alone after they timed out twice in a row.
	timeoutPause = 15 * time.Second
)

// reading is the result of one request for a server's metrics. Readings form a list in
// chronological order, of which running requests keep the part that they need.
type reading struct {
	began time.Time
	ended time.Time
	// counts is set if the server exports the counters.
	counts bool
	// gone is set if the server refused or reset the connection.
	gone bool
	// timeouts is how many readings in a row have timed out, including this one.
	timeouts int
	aborted  float64
	// finished is negative if the server does not export that counter.
	finished float64
	// calls counts the calls of the abort endpoint.
	calls float64
	// callBytes is the size of those calls.
	callBytes float64
	// cutStreams counts the streams that ended unfinished.
	cutStreams float64

	next atomic.Pointer[reading]
}

// nextCounted returns the next reading that has counters, but none after last.
func (r *reading) nextCounted(last *reading) *reading {
	for r != last {
		if r = r.next.Load(); r.counts {
			break
		}
	}
	return r
}

// abortedAllSince reports whether a call has aborted all requests, rather than named ones, since an
// earlier reading.
func (r *reading) abortedAllSince(base *reading) bool {
	const shortestWithID = float64(len(`{"request_ids":["x"]}`))
	calls := r.calls - base.calls
	size := r.callBytes - base.callBytes
	// SGLang counts one abort for a call, however many streams it ends.
	aborts := r.aborted - base.aborted
	cut := r.cutStreams - base.cutStreams
	return calls > 0 && (size > 0 && size < calls*shortestWithID || aborts > 0 && cut > aborts)
}

// refresh starts a reading unless one is in progress. It returns a channel that is closed when that
// has ended, or nil while the metrics are left alone. ctx owns the goroutine.
func (d *Detector) refresh(ctx context.Context, get Get) <-chan struct{} {
	d.mu.Lock()
	defer d.mu.Unlock()
	if last := d.latest.Load(); d.reading == nil && (last.timeouts < 2 || time.Since(last.ended) >= timeoutPause) {
		done := make(chan struct{})
		d.reading = done
		go func() {
			defer close(done)
			r := d.scrape(ctx, get, last)
			d.mu.Lock()
			defer d.mu.Unlock()
			d.reading = nil
			if ctx.Err() == nil {
				last.next.Store(r)
				d.latest.Store(r)
			}
		}()
	}
	return d.reading
}

func (d *Detector) scrape(ctx context.Context, get Get, last *reading) *reading {
	if retry.Sleep(ctx, min(restFactor*last.ended.Sub(last.began), maxRest)-time.Since(last.ended)) != nil {
		return nil
	}
	r := &reading{began: time.Now()}
	status, metrics, err := get(ctx, "/metrics")
	if isGone(err) { // it may only have closed an idle connection
		status, metrics, err = get(ctx, "/metrics")
	}
	r.ended = time.Now()
	r.gone = isGone(err)
	if err != nil && !r.gone {
		r.timeouts = last.timeouts + 1
	}
	if err == nil && status == http.StatusOK {
		r.counts = kinds.SumMetric(metrics, d.server.Enabled, "") >= 0
		r.aborted = max(kinds.SumMetric(metrics, d.server.Aborted, d.server.AbortedLabel), 0)
		r.finished = kinds.SumMetric(metrics, d.server.Finished, "")
		sum := func(prefix, label string) float64 { return max(kinds.SumMetric(metrics, prefix, label), 0) }
		r.calls = sum(d.server.Calls, "")
		if d.server.CallBytes != "" {
			r.callBytes = sum(d.server.CallBytes, "")
		}
		if d.server.Ended != "" {
			r.cutStreams = sum(d.server.Ended, d.server.StreamLabel) - sum(d.server.Finished, d.server.StreamLabel)
		}
	}
	return r
}

// read returns a reading that began after the call, or an empty one. Concurrent callers share it.
func (d *Detector) read(ctx context.Context, get Get) *reading {
	now := time.Now()
	old := d.latest.Load()
	for ctx.Err() == nil {
		if r := d.latest.Load(); r != old && !r.began.Before(now) {
			return r
		}
		done := d.refresh(ctx, get)
		if done == nil {
			break
		}
		select {
		case <-done:
		case <-ctx.Done():
		}
	}
	return new(reading)
}

// isGone tells a stopped server from a slow one.
func isGone(err error) bool {
	timeout, ok := errors.AsType[interface {
		error
		Timeout() bool
	}](err)
	return err != nil && (!ok || !timeout.Timeout())
}
