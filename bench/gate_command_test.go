// SPDX-License-Identifier: Apache-2.0

package main

import (
	"bytes"
	"encoding/json"
	"io"
	"strings"
	"testing"

	"github.com/hastate/hastate/bench/front"
	"github.com/hastate/hastate/bench/system"
)

func TestParseGate_Refuses(t *testing.T) {
	for args, want := range map[string]string{
		"extra":          "not known",
		"-fronts=envoy":  "use some of direct",
		"-work=put":      "small, upload, stream",
		"-clients=0":     "numbers from 1",
		"-repetitions=0": "repetitions",
		"-time=1ns":      "from 10ms",
		"-long=0":        "MiB",
	} {
		if _, err := parseGate(strings.Fields(args), io.Discard); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v", args, err)
		}
	}
}

// TestRunGate_RealProcesses measures for a moment: every front that is installed answers all kinds of work.
func TestRunGate_RealProcesses(t *testing.T) {
	if testing.Short() {
		t.Skip("it starts processes")
	}
	hanode, err := system.Build(t.Context(), t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	for _, mode := range []string{"-tls=false", "-tls=true"} {
		t.Run(mode, func(t *testing.T) { measureBriefly(t, hanode, mode) })
	}
}

func measureBriefly(t *testing.T, hanode, mode string) {
	t.Helper()
	var out, told bytes.Buffer
	if code := runGate(t.Context(), []string{mode, "-hanode=" + hanode, "-clients=2", "-repetitions=1", "-time=50ms", "-warm=0", "-long=64", "-dir=" + t.TempDir()}, &out, &told); code != 0 {
		t.Fatalf("exit code %d\n%s", code, told.String())
	}
	var line struct {
		P50      map[string]map[string]float64 `json:"small_p50_vs_haproxy"`
		Added    map[string]map[string]float64 `json:"small_p50_added_us"`
		Stream   map[string]map[string]float64 `json:"stream_rate_vs_haproxy"`
		Events   map[string]map[string]float64 `json:"events_rate_vs_haproxy"`
		First    map[string]map[string]float64 `json:"first_byte_p50_added_us"`
		Resident map[string][]float64          `json:"resident_mib"`
		LeftOut  map[string]string             `json:"left_out"`
	}
	if err := json.Unmarshal(out.Bytes(), &line); err != nil {
		t.Fatalf("%s: %v", out.String(), err)
	}
	for _, name := range []string{front.Gate, front.TwoGates} {
		if line.Added[name]["2"] == 0 || line.First[name]["1"] == 0 || len(line.Resident[name]) != memoryPoints || line.Resident[name][0] <= 0 {
			t.Errorf("%s: %s\n%s", name, out.String(), told.String())
		}
		if line.LeftOut[front.HAProxy] == "" && (line.P50[name]["2"] <= 0 || line.Stream[name]["1"] <= 0 || line.Events[name]["16"] <= 0) {
			t.Errorf("%s has no ratios: %s", name, out.String())
		}
	}
}
