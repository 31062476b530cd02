// SPDX-License-Identifier: Apache-2.0

// Package serverlog keeps the history of one model server in memory: its starts, its exits and its
// removals from service.
package serverlog

import (
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/internal/base/input"
	"github.com/hastate/hastate/internal/status/problem"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// The values of pb.ServerEvent.Kind.
const (
	Crashed     = "crashed"
	Stopped     = "stopped"
	Removed     = "removed"
	Unreachable = "unreachable"
)

const (
	// MaxEvents is how many events a history has at most.
	MaxEvents = 100
	// repeatedCrashes within crashWindow are a problem. The window is long, because a large model
	// takes minutes to load after each.
	repeatedCrashes = 3
	crashWindow     = time.Hour
)

// History is what a reload passes to the node's next process. Different releases exchange it as
// JSON.
type History struct {
	// Starts is 0 for a server that its node does not start.
	Starts uint32
	// UpSince is zero while the server is not running.
	UpSince time.Time
	// Events has the oldest first.
	Events []Event
}

// Event is a pb.ServerEvent without its server.
type Event struct {
	At       time.Time
	Kind     string
	Reason   string
	Returned time.Time
	// Output is an Excerpt, which may hold a prompt.
	Output []string `json:",omitempty"`
}

// Log records a History. Its zero value is empty, and it is safe for concurrent use.
type Log struct {
	// Workers are the node IDs of the server's further ranks. They do not change.
	Workers []string

	mu        sync.Mutex
	history   History
	inService bool
	// crashes are those that Problems counts. A reload forgets them, since it may bring the fix.
	crashes []Event
	// shortage is why the last start failed, or nil.
	shortage *Shortage
	// nextStart is zero unless the node waits to start the server at that time.
	nextStart time.Time
}

// Started records that the node has started the server's process.
func (l *Log) Started() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.history.Starts++
	l.history.UpSince = time.Now()
	l.nextStart = time.Time{}
}

// Stopped records an exit that the node has ordered.
func (l *Log) Stopped(reason string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.exited(Stopped, reason, nil)
}

// Crashed records any other exit. wasUp is false for a failed start, which Problems does not count:
// status reports that for as long as it lasts.
func (l *Log) Crashed(reason string, output []string, wasUp bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	event := l.exited(Crashed, reason, output)
	if wasUp {
		l.crashes = appendBounded(l.crashes, Event{At: event.At, Reason: event.Reason})
	}
}

func (l *Log) exited(kind, reason string, output []string) Event {
	event := Event{At: time.Now(), Kind: kind, Reason: input.RecordText(reason), Output: output}

	// A server that takes a while to exit has just been removed for the same reason.
	events := l.history.Events
	if len(events) > 0 {
		last := events[len(events)-1]
		if last.Kind == Removed && last.Returned.IsZero() && strings.HasPrefix(event.Reason, last.Reason) {
			event.At = last.At
			events = events[:len(events)-1]
		}
	}

	l.history.Events = appendBounded(events, event)
	forgetOldOutput(l.history.Events)
	l.history.UpSince = time.Time{}
	l.inService = false
	return event
}

// InService records that the server can take requests. It may be repeated.
func (l *Log) InService() {
	l.mu.Lock()
	defer l.mu.Unlock()
	hasExited := l.history.Starts > 0 && l.history.UpSince.IsZero() // the caller does not know yet
	if l.inService || hasExited {
		return
	}
	l.inService = true
	if l.history.Starts == 0 {
		l.history.UpSince = time.Now()
	}
	for i, event := range l.history.Events {
		if event.Returned.IsZero() {
			l.history.Events[i].Returned = time.Now()
		}
	}
}

// OutOfService records that the server cannot take requests. It may be repeated.
func (l *Log) OutOfService(reason string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if !l.inService {
		return
	}
	l.inService = false
	if l.history.Starts == 0 {
		l.history.UpSince = time.Time{}
	}
	event := Event{At: time.Now(), Kind: Removed, Reason: input.RecordText(reason)}
	l.history.Events = appendBounded(l.history.Events, event)
}

func appendBounded(events []Event, event Event) []Event {
	events = append(events, event)
	return events[max(0, len(events)-MaxEvents):]
}

// History returns a copy of the history.
func (l *Log) History() History {
	l.mu.Lock()
	defer l.mu.Unlock()
	history := l.history
	history.Events = slices.Clone(history.Events)
	return history
}

// Adopt continues the history of a running server.
func (l *Log) Adopt(history History) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.history = history
}

// Problems returns those of the server of a group on a node.
func (l *Log) Problems(group, node string) []problem.Problem {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.Concat(l.shortageProblems(group, node), l.crashProblems(group, node))
}

// crashProblems has one if the server has crashed repeatedly. mu must be held.
func (l *Log) crashProblems(group, node string) []problem.Problem {
	l.crashes = slices.DeleteFunc(l.crashes, func(e Event) bool { return time.Since(e.At) >= crashWindow })
	if len(l.crashes) < repeatedCrashes {
		return nil
	}
	p := problem.New(problem.ServerCrashLoop, problem.Server(group, node),
		"its model server of group %s has crashed %d times in the last hour (most recently: %s)",
		group, len(l.crashes), l.crashes[len(l.crashes)-1].Reason).
		Fix("see its last lines in 'hactl history %s', and its node's log", group).
		FixInFleet("see its last lines in 'hactl history %s', and 'hactl logs %s'", group, node)
	p.Since = l.crashes[0].At
	return []problem.Problem{p}
}

// Uptime summarizes the history for status.
func (l *Log) Uptime(group, nodeID string) *pb.ServerUptime {
	l.mu.Lock()
	defer l.mu.Unlock()
	uptime := &pb.ServerUptime{Group: group, NodeId: nodeID, WorkerNodeIds: l.Workers}
	if !l.history.UpSince.IsZero() {
		uptime.UptimeMs = max(1, clock.Millis(time.Since(l.history.UpSince)))
	}
	if l.history.Starts > 0 {
		uptime.Restarts = new(l.history.Starts - 1)
	}
	if events := l.history.Events; len(events) > 0 {
		uptime.LastEvent = events[len(events)-1].message(group, nodeID)
		uptime.LastEvent.Output = Excerpt(uptime.GetLastEvent().GetOutput(), statusLines)
	}
	return uptime
}

// Events returns the events, oldest first.
func (l *Log) Events(group, nodeID string) (events []*pb.ServerEvent) {
	for _, event := range l.History().Events {
		events = append(events, event.message(group, nodeID))
	}
	return events
}

func (e Event) message(group, nodeID string) *pb.ServerEvent {
	event := &pb.ServerEvent{Group: group, NodeId: nodeID, UnixMs: e.At.UnixMilli(), Kind: e.Kind, Reason: e.Reason}
	event.Output = e.Output
	if !e.Returned.IsZero() {
		event.ReturnedUnixMs = e.Returned.UnixMilli()
	}
	return event
}
