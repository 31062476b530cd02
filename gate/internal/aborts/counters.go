// SPDX-License-Identifier: Apache-2.0

package aborts

import (
	"bytes"
	"context"
	"errors"
	"net/http"
	"slices"
	"strconv"
	"time"

	"github.com/hastate/hastate/internal/base/retry"
)

const (
	// maxBaselineAge is how old a reading may be that serves as the baseline of a new request.
	maxBaselineAge = time.Second
	// abortWindow is how long an abort may take to end its response.
	abortWindow = 10 * time.Second
	// cancelDelay is how long a server may take to notice a closed connection.
	cancelDelay = 5 * time.Second
	maxCancels  = 1024
	// Between two readings, a server rests for restFactor times as long as the first one took, up
	// to maxRest. It renders its metrics in the process that also streams its responses.
	restFactor, maxRest = 9, 250 * time.Millisecond
)

// reading is the result of one request for a server's metrics.
type reading struct {
	began, ended time.Time
	// counts is set if the server exports the counters, and gone if it refused or reset the connection.
	counts, gone bool
	aborted      float64
	// finished is negative if the server does not export that counter.
	finished float64
}

// read returns a reading for which fresh is true, or else a new one. Concurrent callers share it.
func (d *Detector) read(ctx context.Context, get Get, fresh func(reading) bool) reading {
	select {
	case d.turn <- struct{}{}:
		defer func() { <-d.turn }()
	case <-ctx.Done():
		return reading{}
	}
	last := d.latest(time.Now())
	if fresh(last) {
		return last
	}
	if retry.Sleep(ctx, min(restFactor*last.ended.Sub(last.began), maxRest)-time.Since(last.ended)) != nil {
		return reading{}
	}
	r := reading{began: time.Now()}
	status, metrics, err := get(ctx, "/metrics")
	if isGone(err) { // it may only have closed an idle connection
		status, metrics, err = get(ctx, "/metrics")
	}
	if ctx.Err() != nil {
		return reading{}
	}
	r.ended, r.gone = time.Now(), isGone(err)
	if err == nil && status == http.StatusOK {
		r.counts = sum(metrics, d.server.Enabled, "") >= 0
		r.aborted, r.finished = max(sum(metrics, d.server.Aborted, d.server.AbortedLabel), 0), sum(metrics, d.server.Finished, "")
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	d.readings = append(slices.DeleteFunc(d.readings, func(old reading) bool { return r.began.Sub(old.ended) > 2*abortWindow }), r)
	return r
}

// isGone tells a stopped server from a slow one.
func isGone(err error) bool {
	timeout, ok := errors.AsType[interface {
		error
		Timeout() bool
	}](err)
	return err != nil && (!ok || !timeout.Timeout())
}

// latest returns the last reading that had ended by then, or the zero value.
func (d *Detector) latest(then time.Time) reading {
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, r := range slices.Backward(d.readings) {
		if !r.ended.After(then) {
			return r
		}
	}
	return reading{}
}

// noteCancel records that the gate closed the connection of a running request.
func (d *Detector) noteCancel() {
	if d.server.CountsDisconnects {
		d.mu.Lock()
		defer d.mu.Unlock()
		d.cancels = append(d.cancels[max(0, len(d.cancels)-maxCancels):], time.Now())
	}
}

// unexplained reports whether the server has counted more aborts since a reading than the gate caused.
func (d *Detector) unexplained(before, after reading) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	first, _ := slices.BinarySearchFunc(d.cancels, before.began.Add(-cancelDelay), time.Time.Compare)
	return after.aborted-before.aborted > float64(len(d.cancels)-first)
}

// sum adds up the samples whose name starts with prefix and that have a label, or returns -1 if there is none.
func sum(metrics []byte, prefix, label string) float64 {
	total := -1.0
	for line := range bytes.Lines(metrics) {
		if !bytes.HasPrefix(line, []byte(prefix)) || !bytes.Contains(line, []byte(label)) {
			continue
		}
		if value, err := strconv.ParseFloat(string(bytes.TrimSpace(line[bytes.LastIndexByte(line, ' ')+1:])), 64); err == nil && value >= 0 { // a gauge may be NaN
			total = max(total, 0) + value
		}
	}
	return total
}
