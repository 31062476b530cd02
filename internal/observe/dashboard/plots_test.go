// SPDX-License-Identifier: Apache-2.0

package dashboard

import (
	"reflect"
	"testing"
	"time"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

func TestPlots(t *testing.T) {
	ago := func(d time.Duration) int64 { return time.Date(2026, 1, 1, 15, 0, 0, 0, time.UTC).Add(-d).UnixMilli() }
	got := newPlots([]*pb.TrendSample{
		{UnixMs: ago(7 * time.Hour), Epoch: 3, Served: 1000},
		{UnixMs: ago(3 * time.Hour), Epoch: 7, Serving: 2},
		{UnixMs: ago(30 * time.Second), Epoch: 9, Serving: 1, Served: 40, Failed: 2, Queued: 4, FirstTokenMs: 100},
		{UnixMs: ago(0), Epoch: 9, Serving: 2, Served: 20, Refused: 3, Abandoned: 4},
	})
	want := []plotView{
		{"Served per minute", good, "20", "40", "M1800 100h0M3595 0h0L3600 50"},
		{"Failed per minute", bad, "0", "2", "M1800 100h0M3595 0h0L3600 100"},
		{"Refused or abandoned per minute", warning, "7", "7", "M1800 100h0M3595 100h0L3600 0"},
		{"Servers serving", good, "2", "2", "M1800 0h0M3595 50h0L3600 0"},
		{"Waiting at gates", planned, "0", "4", "M1800 100h0M3595 0h0L3600 100"},
		{"Mean time to first token", planned, "-", "100 ms", "M3595 0h0"},
	}
	if !reflect.DeepEqual(got.Plots, want) || !reflect.DeepEqual(got.Changes, []int64{3595}) {
		t.Errorf("got  %v\nwant %v", got, want)
	}
	shows(t, "plots", got, "09:00 UTC 12:00 UTC 15:00 UTC")
	shows(t, "plots", newPlots([]*pb.TrendSample{{UnixMs: ago(0)}}), "14:50 UTC 14:55 UTC 15:00 UTC")
}
