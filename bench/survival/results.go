// SPDX-License-Identifier: Apache-2.0

package survival

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
)

// Result is what the clients of one setup saw during one fault.
type Result struct {
	Fault    string `json:"fault"`
	Setup    string `json:"setup"`
	Requests int    `json:"requests"`
	// Failed counts errors and wrong responses. Retried counts requests that only the SDK's own retry saved.
	Failed  int `json:"failed"`
	Retried int `json:"retried"`
	// PauseMs is the longest time that a stream had no output.
	PauseMs float64 `json:"longest_pause_ms"`
	// TextPauseMs leaves out the streams with a tool call, which resume: always buffers even without a fault.
	TextPauseMs float64 `json:"longest_text_pause_ms"`
	FirstError  string  `json:"first_error,omitempty"`
}

// Results may have several entries for a fault and setup.
type Results []Result

// tally sums the lines of survival.js, each of which is the Result of one request.
func tally(fault string, setups []string, output string) (Results, error) {
	var all Results
	for _, name := range setups {
		all = append(all, Result{Fault: fault, Setup: name})
	}
	for line := range strings.Lines(output) {
		if !strings.HasPrefix(line, "{") {
			continue
		}
		r := Result{Fault: fault, Requests: 1}
		if err := json.Unmarshal([]byte(line), &r); err != nil {
			return nil, fmt.Errorf("the SDKs reported %q: %w", line, err)
		}
		all = append(all, r)
	}
	all = all.Totals()
	if slices.ContainsFunc(all, func(r Result) bool { return r.Requests == 0 || r.Requests != all[0].Requests }) {
		return nil, fmt.Errorf("the SDKs did not report every request: %+v", all)
	}
	return all, nil
}

// Totals has one entry for each fault and setup: the sum of the counts, and the longest pause.
func (all Results) Totals() (totals Results) {
	for _, r := range all {
		i := slices.IndexFunc(totals, func(t Result) bool { return t.Fault == r.Fault && t.Setup == r.Setup })
		if i < 0 {
			totals = append(totals, r)
			continue
		}
		t := &totals[i]
		t.Requests, t.Failed, t.Retried = t.Requests+r.Requests, t.Failed+r.Failed, t.Retried+r.Retried
		t.PauseMs, t.TextPauseMs, t.FirstError = max(t.PauseMs, r.PauseMs), max(t.TextPauseMs, r.TextPauseMs), cmp.Or(t.FirstError, r.FirstError)
	}
	return totals
}

// Check returns an error if a request failed with the settings of hactl init, or without a fault. Only an
// application gate has to survive the loss of the proxy's host.
func (all Results) Check() (err error) {
	for _, r := range all.Totals() {
		if r.Failed > 0 && (r.Setup == appGateSetup || r.Setup == initSetup && r.Fault != proxyLost || r.Fault == Faults[0].Name) {
			err = errors.Join(err, fmt.Errorf("%s, fault %s: %d requests failed, the first with: %s", r.Setup, r.Fault, r.Failed, r.FirstError))
		}
	}
	return err
}

// rows has the totals of each fault, in the order of setups.
func (all Results) rows() []Results {
	return slices.Collect(slices.Chunk(all.Totals(), len(all.setups())))
}

// setups returns those that have results.
func (all Results) setups() (ran []setup) {
	for _, r := range all.Totals() {
		if r.Fault == all[0].Fault {
			ran = append(ran, setupOf(r.Setup))
		}
	}
	return ran
}

func (r Result) faultTitle() string {
	return Faults[slices.IndexFunc(Faults, func(f Fault) bool { return f.Name == r.Fault })].title
}

// WriteTable writes the totals in Markdown.
func (all Results) WriteTable(w io.Writer) {
	setups := all.setups()
	fmt.Fprint(w, "| Fault | Requests |")
	for _, s := range setups {
		fmt.Fprintf(w, " %s |", s.title)
	}
	fmt.Fprintf(w, "\n|%s\n", strings.Repeat("---|", 2+len(setups)))
	for _, row := range all.rows() {
		fmt.Fprintf(w, "| %s | %d |", row[0].faultTitle(), row[0].Requests)
		for _, r := range row {
			fmt.Fprintf(w, " %d failed,", r.Failed)
			if r.Retried > 0 {
				fmt.Fprintf(w, " %d retried,", r.Retried)
			}
			if fmt.Fprintf(w, " %.1f s", r.PauseMs/1000); r.TextPauseMs > 0 && r.PauseMs-r.TextPauseMs >= 500 {
				fmt.Fprintf(w, " (text %.1f s)", r.TextPauseMs/1000)
			}
			fmt.Fprint(w, " |")
		}
		fmt.Fprintln(w)
	}
}
