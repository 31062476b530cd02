// SPDX-License-Identifier: Apache-2.0

package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/http"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/hastate/hastate/internal/hanode/launch"
)

const mib = 1 << 20

// sample is one look at the cluster. Of the nodes, each figure is that of the one that has most.
type sample struct {
	Seconds     int     `json:"s"`
	ResidentMiB float64 `json:"resident_mib"`
	// HeapMiB is the size at which the garbage collector begins again, twice of what was in use
	// after the last time.
	HeapMiB    float64 `json:"heap_mib"`
	LogMiB     float64 `json:"log_mib"`
	StateMiB   float64 `json:"state_mib"`
	OtherMiB   float64 `json:"other_mib"`
	Files      float64 `json:"files"`
	Goroutines float64 `json:"goroutines"`
	// P50Ms and P99Ms are of the writes since the sample before.
	P50Ms float64 `json:"p50_ms"`
	P99Ms float64 `json:"p99_ms"`
}

// figure is one column of a sample, and by how much it may grow: by a factor, and something on top.
type figure struct {
	what         string
	of           func(*sample) *float64
	factor, more float64
}

// figures are all columns. Times depend on what else the machine does; what is kept does not.
var figures = []figure{
	{"resident memory, MiB", func(s *sample) *float64 { return &s.ResidentMiB }, 1.1, 8},
	{"heap, MiB", func(s *sample) *float64 { return &s.HeapMiB }, 1.1, 4},
	{"log, MiB", func(s *sample) *float64 { return &s.LogMiB }, 1.1, 16},
	{"state file, MiB", func(s *sample) *float64 { return &s.StateMiB }, 1.1, 4},
	{"other files, MiB", func(s *sample) *float64 { return &s.OtherMiB }, 1.1, 4},
	{"open files", func(s *sample) *float64 { return &s.Files }, 1.1, 8},
	{"goroutines", func(s *sample) *float64 { return &s.Goroutines }, 1.1, 16},
	{"p50 of writes, ms", func(s *sample) *float64 { return &s.P50Ms }, 2, 2},
	{"p99 of writes, ms", func(s *sample) *float64 { return &s.P99Ms }, 3, 20},
}

// growth is a figure's median in the first quarter of the samples and in the last.
type growth struct {
	What    string  `json:"what"`
	First   float64 `json:"first"`
	Last    float64 `json:"last"`
	TooMuch bool    `json:"too_much"`
}

// compare is empty with fewer than four samples.
func compare(all []sample) []growth {
	quarter := len(all) / 4
	if quarter == 0 {
		return nil
	}
	var found []growth
	for _, f := range figures {
		median := func(some []sample) float64 {
			values := make([]float64, len(some))
			for i := range some {
				values[i] = *f.of(&some[i])
			}
			slices.Sort(values)
			return values[len(values)/2]
		}
		g := growth{What: f.what, First: median(all[:quarter]), Last: median(all[len(all)-quarter:])}
		g.TooMuch = g.Last > g.First*f.factor+f.more
		found = append(found, g)
	}
	return found
}

func (s sample) String() string {
	var b strings.Builder
	fmt.Fprintf(&b, "%d s", s.Seconds)
	for _, f := range figures {
		fmt.Fprintf(&b, "; %s: %.1f", f.what, *f.of(&s))
	}
	return b.String()
}

// growthTable is for people.
func growthTable(w io.Writer, all []growth) error {
	t := tabwriter.NewWriter(w, 0, 0, 2, ' ', tabwriter.AlignRight)
	fmt.Fprintln(t, "\tfirst quarter\tlast quarter\t\t")
	for _, g := range all {
		verdict := "flat"
		if g.TooMuch {
			verdict = "GROWS"
		}
		fmt.Fprintf(t, "%s\t%.1f\t%.1f\t%s\t\n", g.What, g.First, g.Last, verdict)
	}
	return t.Flush()
}

// sample asks all nodes, and looks at their folders.
func (c *cluster) sample(ctx context.Context) (most sample, err error) {
	for _, h := range c.Hosts {
		one, err := sampleNode(ctx, h)
		if err != nil {
			return most, fmt.Errorf("look at %s: %w", h.ID, err)
		}
		for _, f := range figures {
			*f.of(&most) = max(*f.of(&most), *f.of(&one))
		}
	}
	return most, nil
}

func sampleNode(ctx context.Context, h *launch.Host) (s sample, err error) {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+h.HTTP+"/metrics", nil)
	if err != nil {
		return s, err
	}
	answer, err := http.DefaultClient.Do(req)
	if err != nil {
		return s, err
	}
	defer func() { _ = answer.Body.Close() }() // only read from
	if err := s.metrics(answer.Body); err != nil {
		return s, err
	}
	return s, s.folder(h.DataDir)
}

// metrics takes what it needs from the text of a node's metrics, all of which must be there.
func (s *sample) metrics(r io.Reader) error {
	wanted := map[string]func(float64){
		"process_resident_memory_bytes": func(v float64) { s.ResidentMiB = v / mib },
		"go_memstats_next_gc_bytes":     func(v float64) { s.HeapMiB = v / mib },
		"process_open_fds":              func(v float64) { s.Files = v },
		"go_goroutines":                 func(v float64) { s.Goroutines = v },
	}
	lines := bufio.NewScanner(r)
	for lines.Scan() {
		name, text, _ := strings.Cut(lines.Text(), " ")
		if set := wanted[name]; set != nil {
			value, err := strconv.ParseFloat(text, 64)
			if err != nil {
				return fmt.Errorf("read the metric %s: %w", name, err)
			}
			set(value)
			delete(wanted, name)
		}
	}
	if len(wanted) > 0 {
		return fmt.Errorf("%d metrics are missing: %w", len(wanted), io.ErrUnexpectedEOF)
	}
	return lines.Err()
}

// folder adds up the sizes of a node's files. One that goes away meanwhile counts nothing.
func (s *sample) folder(dir string) error {
	return filepath.WalkDir(dir, func(path string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() {
			return ignoreGone(err)
		}
		info, err := d.Info()
		if err != nil {
			return ignoreGone(err)
		}
		inside, _ := filepath.Rel(dir, path) // it is below dir
		sum := &s.OtherMiB
		switch {
		case strings.HasPrefix(inside, "raft."):
			sum = &s.LogMiB
		case strings.HasPrefix(inside, "state.db"):
			sum = &s.StateMiB
		}
		*sum += float64(info.Size()) / mib
		return nil
	})
}

func ignoreGone(err error) error {
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}
