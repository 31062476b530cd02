// SPDX-License-Identifier: Apache-2.0

package serverlog

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/hastate/hastate/internal/status/problem"
)

// maxNamed is how many of a GPU's processes a problem names.
const maxNamed = 4

// Shortage is a start that has run out of GPU memory.
type Shortage struct {
	// Processes held memory on the server's GPUs just afterward. It is empty if they are unknown.
	Processes []GPUProcess
}

// GPUProcess is a process that holds GPU memory.
type GPUProcess struct {
	PID int
	// Name is empty, and MiB is 0, if the driver does not tell.
	Name string
	MiB  int
}

func (p GPUProcess) String() string {
	text := strings.TrimSpace(fmt.Sprintf("process %d %s", p.PID, p.Name))
	if p.MiB > 0 {
		text += fmt.Sprintf(" (%.1f GiB)", float64(p.MiB)/1024)
	}
	return text
}

// TimeOfDay formats the time of a next start. Unlike a delay, it stays true while it is shown.
func TimeOfDay(t time.Time) string { return t.UTC().Format("15:04:05 MST") }

// SetShortage records why the last start has failed. nil means that it has not, or for another cause.
func (l *Log) SetShortage(shortage *Shortage) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.shortage = shortage
}

// StartsAt records when the node will start the server again.
func (l *Log) StartsAt(due time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.nextStart = due
}

// shortageProblems has one if the last start has run out of GPU memory. mu must be held.
func (l *Log) shortageProblems(group, node string) []problem.Problem {
	if l.shortage == nil {
		return nil
	}

	holders := ""
	advice := "see what else uses its GPU, or let the server use less memory"
	if len(l.shortage.Processes) > 0 {
		holders = ", which is held by " + largest(l.shortage.Processes)
		advice = "stop what does not belong on that GPU, or let the servers there use less memory"
	}

	next := ""
	if !l.history.UpSince.IsZero() {
		next = "; the next try is running"
	} else if !l.nextStart.IsZero() {
		next = "; the next try is at " + TimeOfDay(l.nextStart)
	}

	p := problem.New(problem.ServerOutOfMemory, problem.Server(group, node),
		"its model server of group %s could not start for lack of GPU memory%s%s", group, holders, next).
		Fix("%s; its node keeps trying", advice)
	return []problem.Problem{p}
}

// largest lists the processes that hold the most memory.
func largest(processes []GPUProcess) string {
	processes = slices.Clone(processes)
	slices.SortStableFunc(processes, func(a, b GPUProcess) int { return cmp.Compare(b.MiB, a.MiB) })
	var names []string
	for _, p := range processes[:min(len(processes), maxNamed)] {
		names = append(names, p.String())
	}
	if more := len(processes) - maxNamed; more > 0 {
		names = append(names, fmt.Sprintf("%d more", more))
	}
	return strings.Join(names, ", ")
}
