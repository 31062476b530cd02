// SPDX-License-Identifier: Apache-2.0

package main

import (
	"io"
	"strings"
	"testing"
	"time"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

func TestAvailability_Usage(t *testing.T) {
	for _, args := range [][]string{
		{"--objective", "0.999"},
		{"--objective", "100"},
		{"--objective", "NaN"},
		{"--objective", "high"},
		{"--since", "2999-01-01"},
		{"--since", "0s"},
		{"--until", "1960-01-01"},
	} {
		var stderr strings.Builder
		code := run(
			t.Context(),
			append(
				[]string{"availability", "--timeout", "1s", "--endpoints", "unix:" + t.TempDir() + "/none"},
				args...,
			),
			nil,
			io.Discard,
			&stderr,
		)
		if code != exitUsage || !strings.Contains(stderr.String(), strings.Join(args, " ")+" is not") {
			t.Errorf("%q: exit code %d: %s", args, code, &stderr)
		}
	}
	for _, text := range []string{"99.9", "99.9%"} {
		if got, err := parseObjective(text); got != 99.9 || err != nil {
			t.Errorf("%s: got %v, %v", text, got, err)
		}
	}
}

func TestAvailability_DaysStartWithTheRecord(t *testing.T) {
	const day = 24 * 60 * 60_000
	unknown, up := &pb.AvailabilityTotals{
		UnknownMs: day,
	}, &pb.AvailabilityTotals{UpMs: day, AvailabilityPercent: new(100.0)}
	r := &pb.GetAvailabilityResponse{}
	for i, totals := range []*pb.AvailabilityTotals{unknown, up, unknown} {
		r.Days = append(r.Days, &pb.AvailabilityDay{StartUnixMs: int64(i) * day, Totals: totals})
	}
	var out strings.Builder
	a := &app{out: &out, format: formatTable}
	if err := a.printTable(func(t table) { availabilityDetails(t, r) }); err != nil {
		t.Fatal(err)
	}
	want := "DAY AVAILABILITY UNPLANNED PLANNED UNKNOWN 1970-01-02 100.0000% 0s 0s 0s 1970-01-03 unknown 0s 0s 1d"
	if got := strings.Join(strings.Fields(out.String()), " "); got != want {
		t.Errorf("got %s", got)
	}
}

func TestAvailability_StartsWithThePool(t *testing.T) {
	r := &pb.GetAvailabilityResponse{
		Totals: &pb.AvailabilityTotals{AvailabilityPercent: new(90.0)},
		Pool:   &pb.PoolAvailability{Totals: &pb.AvailabilityTotals{AvailabilityPercent: new(100.0)}},
	}
	var out strings.Builder
	a := &app{out: &out, format: formatTable}
	if err := a.printTable(func(t table) { availabilityTable(t, r) }); err != nil {
		t.Fatal(err)
	}
	pool, primary, _ := strings.Cut(strings.Join(strings.Fields(out.String()), " "), "The primary alone")
	if !strings.Contains(pool, "Available to clients: 100.0000%") ||
		!strings.Contains(primary, "Availability: 90.0000%") {
		t.Errorf("got %s", &out)
	}
}

func TestHistory_SinceSaysWhyEntriesAreMissing(t *testing.T) {
	node := newFakeNode()
	node.history = []*pb.Transition{{Number: 7, GrantedUnixMs: time.Now().UnixMilli()}}
	endpoint := node.serve(t)
	for limit, want := range map[string]string{"1": "raise or omit --limit", "5": "a group keeps its last 200"} {
		var stderr strings.Builder
		code := run(
			t.Context(),
			[]string{"history", "chat", "--endpoints", endpoint, "--since", "1d", "--limit", limit},
			nil,
			io.Discard,
			&stderr,
		)
		if code != 0 || !strings.Contains(stderr.String(), want) {
			t.Errorf("--limit %s: exit code %d: %s", limit, code, &stderr)
		}
	}
}
