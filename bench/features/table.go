// SPDX-License-Identifier: Apache-2.0

package features

import (
	"fmt"
	"io"
	"slices"
	"strings"
	"time"
)

const progressFormat = "%-34s %-9s %9s %9s %6s %9s %7s\n"

func printHeading(w io.Writer, size Size) {
	_, _ = fmt.Fprintf(w, "\n%+v\n", size)
	_, _ = fmt.Fprintf(w, progressFormat, "", "", "wall ms", "CPU ms", "MB", "nodes ms", "node MB")
}

func printResult(w io.Writer, r Result) {
	_, _ = fmt.Fprintf(w, progressFormat, r.Feature, r.Interface,
		millis(r.Wall), millis(r.CPU), megabytes(r.PeakMB), millis(r.NodesCPU), megabytes(r.NodePeakMB))
}

func millis(d time.Duration) string {
	if d == 0 {
		return "-"
	}
	if d < 10*time.Millisecond {
		return fmt.Sprintf("%.1f", d.Seconds()*1000)
	}
	return fmt.Sprintf("%.0f", d.Seconds()*1000)
}

func megabytes(mb float64) string {
	if mb == 0 {
		return "-"
	}
	return fmt.Sprintf("%.0f", mb)
}

// Table writes a row for each feature and a column for each interface, in Markdown. A cell has the
// wall time at each size, in milliseconds.
func Table(w io.Writer, results []Result) error {
	type cell struct{ feature, via string }
	var features []string
	times := map[cell][]string{}
	for _, r := range results {
		if !slices.Contains(features, r.Feature) {
			features = append(features, r.Feature)
		}
		at := cell{r.Feature, r.Interface}
		times[at] = append(times[at], millis(r.Wall))
	}

	interfaces := []string{viaGo, viaPython, viaHTTP, viaHactl, viaDashboard}
	var text strings.Builder
	fmt.Fprintf(&text, "| Feature | %s |\n", strings.Join(interfaces, " | "))
	fmt.Fprintf(&text, "|---%s|\n", strings.Repeat("|---", len(interfaces)))
	for _, feature := range features {
		row := []string{feature}
		for _, via := range interfaces {
			row = append(row, strings.Join(times[cell{feature, via}], " / "))
		}
		fmt.Fprintf(&text, "| %s |\n", strings.Join(row, " | "))
	}
	_, err := io.WriteString(w, text.String())
	return err
}
