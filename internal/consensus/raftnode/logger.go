// SPDX-License-Identifier: Apache-2.0

package raftnode

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/transport"
)

// A line of raft's that is said over and over (a peer that is down is complained of several times a
// second) stays unsaid for repeatAfter, then for twice as long each time, up to maxRepeatAfter: a
// host can be down for weeks. What raft has not said for overAfter is over, and is news when it
// comes again.
const (
	repeatAfter    = 10 * time.Second
	maxRepeatAfter = 10 * time.Minute
	overAfter      = time.Minute
)

// maxRepeats bounds the lines that are remembered.
const maxRepeats = 256

// newRaftLogger sends raft's log lines to ours.
func newRaftLogger(log *slog.Logger) hclog.Logger {
	l := hclog.NewInterceptLogger(&hclog.LoggerOptions{Name: "raft", Level: hclog.Debug, Output: io.Discard})
	l.RegisterSink(&raftSink{log: log.With("logger", "raft"), said: map[string]*repeat{}})
	return l
}

// raftSink is an hclog sink over slog. What raft calls an error is a peer that
// does not answer, mostly: a warning to us.
type raftSink struct {
	log *slog.Logger
	// mu guards said.
	mu   sync.Mutex
	said map[string]*repeat
}

// repeat is a line that was said, and how often it was left unsaid since.
type repeat struct {
	// at is when the message was last logged.
	at time.Time
	// last is when raft last reported it, logged or not.
	last time.Time
	// pause is how long it stays unsaid.
	pause  time.Duration
	unsaid int
}

// Accept writes one line, or counts it.
func (s *raftSink) Accept(_ string, level hclog.Level, msg string, args ...any) {
	to := slog.LevelDebug
	switch level {
	case hclog.Warn, hclog.Error:
		to = slog.LevelWarn
	case hclog.Info:
		// Elections without a majority come several times a second; what matters of
		// them node says itself.
		to = slog.LevelDebug
	default:
	}
	if ordinary(msg, args) || slices.ContainsFunc(args, isStepDown) {
		to = slog.LevelDebug
	}
	ctx := context.Background()
	if !s.log.Enabled(ctx, to) {
		return
	}
	if to >= slog.LevelWarn || restless[msg] {
		unsaid, ok := s.say(msg, args)
		if !ok {
			return
		}
		if unsaid > 0 {
			args = append(args, "repeated", unsaid)
		}
	}
	s.log.Log(ctx, to, msg, printable(args)...)
}

const (
	msgPreVoteRejected  = "rejecting pre-vote request since we have a leader"
	msgHeartbeatTimeout = "heartbeat timeout reached, starting election"
)

// ordinary reports whether every start of a node in a running cluster makes raft say this: see
// Kick.
func ordinary(msg string, args []any) bool {
	switch msg {
	case msgPreVoteRejected:
		return true
	case msgHeartbeatTimeout:
		return slices.Contains(args, any(raft.ServerID(""))) // there was no leader before
	}
	return false
}

// isStepDown: a call to a peer was under way when this node stopped leading.
func isStepDown(arg any) bool {
	err, isError := arg.(error)
	return isError && errors.Is(err, transport.ErrNotLeading)
}

// restless are what a node without a majority does several times a second, for as
// long as that lasts.
var restless = map[string]bool{
	"entering candidate state": true, "pre-vote campaign failed, waiting for election timeout": true,
}

// say decides whether a warning is said now.
func (s *raftSink) say(msg string, args []any) (unsaid int, ok bool) {
	key := msg
	for i := 0; i+1 < len(args); i += 2 {
		if name, isText := args[i].(string); isText && (name == "peer" || name == "target" || name == "server-id") {
			key += fmt.Sprint(args[i+1])
		}
	}
	now := time.Now()
	s.mu.Lock()
	defer s.mu.Unlock()
	next := &repeat{at: now, last: now, pause: repeatAfter}
	r, known := s.said[key]
	switch {
	case known && now.Sub(r.last) >= overAfter:
		unsaid = r.unsaid
	case known && now.Sub(r.at) < r.pause:
		r.last = now
		r.unsaid++
		return 0, false
	case known:
		unsaid = r.unsaid
		next.pause = retry.Delay(1, r.pause, maxRepeatAfter)
	case len(s.said) >= maxRepeats:
		clear(s.said)
	}
	s.said[key] = next
	return unsaid, true
}

// printable replaces hclog's deferred formats by their text.
func printable(args []any) []any {
	out := make([]any, len(args))
	for i, a := range args {
		if f, ok := a.(hclog.Format); ok && len(f) > 0 {
			if format, isText := f[0].(string); isText {
				out[i] = fmt.Sprintf(format, f[1:]...)
				continue
			}
		}
		out[i] = a
	}
	return out
}
