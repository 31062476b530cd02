// SPDX-License-Identifier: Apache-2.0

package simulation

import (
	"fmt"
	"strings"
	"time"
)

// logLine is the job of a line that a gate has logged, or of another detail.
const logLine = -2

// line is an event of a job, or of the whole run if that is negative.
type line struct {
	at   time.Duration
	job  int
	text string
}

func (r *run) note(job int, format string, args ...any) {
	r.change(func() { r.story = append(r.story, line{r.now(), job, fmt.Sprintf(format, args...)}) })
}

// tell returns the first events of a job and of the servers.
func (r *run) tell(job int) string {
	const maxLines = 60
	var lines []string
	for _, l := range r.story {
		if l.job == job || l.job == noJob {
			lines = append(lines, fmt.Sprintf("  %v: %s", l.at.Round(ms), l.text))
		}
	}
	if len(lines) > maxLines {
		lines = append(lines[:maxLines], "  ...")
	}
	return strings.Join(lines, "\n")
}

// eventLog returns all events in their order and with exact times, and the logs of the gates.
func (r *run) eventLog() string {
	var log strings.Builder
	for _, l := range r.story {
		if l.job >= 0 {
			fmt.Fprintf(&log, "%v: job %d %s\n", l.at, l.job, l.text)
		} else {
			fmt.Fprintf(&log, "%v: %s\n", l.at, l.text)
		}
	}
	return log.String()
}
