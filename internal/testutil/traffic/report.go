// SPDX-License-Identifier: Apache-2.0

package traffic

import (
	"fmt"
	"strings"
	"text/tabwriter"
	"time"
)

// Table shows phases to people.
func Table(phases []Phase) string {
	var out strings.Builder
	w := tabwriter.NewWriter(&out, 0, 0, 2, ' ', tabwriter.AlignRight)
	fmt.Fprint(w, "phase\ttime\trequests\tstreams\t")
	for o := Refused; o < outcomes; o++ {
		fmt.Fprintf(w, "%s\t", strings.ReplaceAll(o.String(), "_", " "))
	}
	fmt.Fprintln(w, "short p50\tp99\tlongest\t")
	for i := range phases {
		p := &phases[i]
		streams := 0
		for _, n := range p.Streams {
			streams += n
		}
		fmt.Fprintf(w, "%s\t%v\t%d\t%d\t", p.Name, p.Took.Round(100*time.Millisecond), p.Total(), streams)
		for o := Refused; o < outcomes; o++ {
			fmt.Fprintf(w, "%d\t", p.Sum(o))
		}
		fmt.Fprintf(w, "%v\t%v\t%v\t\n",
			p.Latency(500).Round(time.Millisecond), p.Latency(990).Round(time.Millisecond),
			p.Latency(1000).Round(time.Millisecond))
	}
	_ = w.Flush() // it is in memory
	return out.String()
}

// Figures are a phase as JSON has it. Times are in milliseconds.
type Figures struct {
	Phase     string         `json:"phase"`
	TookMS    int64          `json:"took_ms"`
	Streams   map[string]int `json:"streams"`
	Short     map[string]int `json:"short"`
	Unsent    int            `json:"unsent,omitempty"`
	P50MS     int64          `json:"short_p50_ms"`
	P99MS     int64          `json:"short_p99_ms"`
	LongestMS int64          `json:"short_longest_ms"`
}

// Figures are the phase for programs.
func (p *Phase) Figures() Figures {
	return Figures{
		Phase:     p.Name,
		TookMS:    p.Took.Milliseconds(),
		Streams:   named(p.Streams),
		Short:     named(p.Short),
		Unsent:    p.Unsent,
		P50MS:     p.Latency(500).Milliseconds(),
		P99MS:     p.Latency(990).Milliseconds(),
		LongestMS: p.Latency(1000).Milliseconds(),
	}
}

// named leaves out what did not happen.
func named(counts [outcomes]int) map[string]int {
	out := map[string]int{}
	for o, n := range counts {
		if n > 0 {
			out[Outcome(o).String()] = n
		}
	}
	return out
}
