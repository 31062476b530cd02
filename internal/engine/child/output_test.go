// SPDX-License-Identifier: Apache-2.0

package child

import (
	"bytes"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/hastate/hastate/internal/testutil/wait"
)

func TestLines(t *testing.T) {
	out := &printed{}
	w := Lines(out, "> ")
	for _, text := range []string{"a", "b\n\nc", "\n", strings.Repeat("x", maxLine+1), "\nend"} {
		if n, err := w.Write([]byte(text)); n != len(text) || err != nil {
			t.Fatal(n, err)
		}
	}
	want := "> ab\n> \n> c\n> " + strings.Repeat("x", maxLine) + "\n> x\n"
	if got := out.String(); got != want {
		t.Errorf("got %.60q of %d bytes, want %.60q of %d", got, len(got), want, len(want))
	}
}

// A server that prints short lines as fast as it can has to wait, too: each costs the node a few
// calls.
func TestLines_ShortOnesCost(t *testing.T) {
	const n = 2000
	w := &lines{to: io.Discard}
	begun := time.Now()
	if _, err := w.Write(bytes.Repeat([]byte{'\n'}, n)); err != nil {
		t.Fatal(err)
	}
	got, least := w.free.Sub(begun), n*lineCost*time.Second/maxRate
	if got < least {
		t.Errorf("%d lines count for %v, want %v", n, got, least)
	}
}

func TestRotated(t *testing.T) {
	path := filepath.Join(t.TempDir(), "out")
	for i := range 12 { // each time by a new process
		r, err := OpenRotated(path, 20)
		if err != nil {
			t.Fatal(err)
		}
		if _, err := fmt.Fprintf(r, "line %03d\n", i); err != nil { // 9 bytes
			t.Fatal(err)
		}
		if err := r.Close(); err != nil {
			t.Fatal(err)
		}
	}
	for name, want := range map[string]string{"": "010 011", ".1": "008 009", ".3": "004 005"} {
		text, err := os.ReadFile(path + name)
		got := strings.Join(strings.Fields(strings.ReplaceAll(string(text), "line ", "")), " ")
		if err != nil || got != want {
			t.Errorf("file %q has %q, %v, want %q", name, got, err, want)
		}
	}
	if _, err := os.Stat(path + ".4"); err == nil {
		t.Error("more than three full files are kept")
	}
}

func TestMetrics(t *testing.T) {
	s := run(
		t,
		"i=0; while [ $i -lt 30000 ]; do i=$((i+1)); done; sh -c 'echo $$ > '$DIR'/worker; exec sleep 1000' & "+idle,
		nil,
	)
	pid(t, s.dir, "worker")
	pid(t, s.dir, "server")
	registry := prometheus.NewRegistry()
	registry.MustRegister(s.Metrics("g"))
	read := func() map[string]float64 {
		families, err := registry.Gather()
		if err != nil {
			t.Fatal(err)
		}
		got := map[string]float64{}
		for _, f := range families {
			m := f.GetMetric()[0]
			got[strings.TrimPrefix(f.GetName(), "hastate_child_")] = m.GetGauge().GetValue() + m.GetCounter().GetValue()
		}
		return got
	}
	wait.Until(t, patience, func() error {
		got := read()
		if got["up"] != 1 ||
			got["failed"] != 0 ||
			got["starts_total"] != 1 ||
			got["processes"] < 2 ||
			got["threads"] < 2 ||
			got["resident_memory_bytes"] < 1<<18 ||
			got["cpu_seconds_total"] <= 0 {
			return fmt.Errorf("%v", got)
		}
		return nil
	})
	before := read()["cpu_seconds_total"]
	if err := s.end(); err != nil {
		t.Error(err)
	}
	if got := read(); got["up"] != 0 || got["processes"] != 0 || got["cpu_seconds_total"] < before {
		t.Errorf("after the end: %v, and the time was %v", got, before)
	}
}
