// SPDX-License-Identifier: Apache-2.0

package clientside

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/hastate/hastate/internal/gate/exchange"
	"github.com/hastate/hastate/internal/gate/traffic"
)

// The causes of a lost stream that no event has canceled.
var (
	errStreamLost  = errors.New("the connection was lost during the stream")
	errStreamFault = errors.New("the model server ended the stream with an error")
)

// maxLoggedAttempts bounds the failed attempts that are logged for one request.
const maxLoggedAttempts = 16

// history is what went wrong with a request, for the log of its client's gate.
type history struct {
	// mu guards the fields below, because a hedge adds to them too.
	mu       sync.Mutex
	failures []failedAttempt
	// anyStarted is set once an attempt has failed that a server may have begun. If the request
	// succeeds after that, it is logged as moved.
	anyStarted bool
}

// failedAttempt is an entry of a history.
type failedAttempt struct {
	server string
	cause  string
	// ran is how long the attempt took.
	ran time.Duration
	// waited is how long the request was held or queued afterward.
	waited time.Duration
}

// noteFailure adds the current attempt to the request's history. dest is the zero target if there
// was no server to try. started is set if the server may have begun the attempt.
func (g *Gate) noteFailure(call *call, dest target, cause string, started bool) {
	call.failureNoted = true
	entry := failedAttempt{server: "no server", cause: withoutDetail(cause)}
	if dest != (target{}) {
		entry.server = dest.name(g.cfg.Node)
		entry.ran = time.Since(call.attemptBegan)
	}
	call.original().history.add(entry, started)
}

// add appends an entry, unless the history is full. started is set if the server may have begun the
// attempt. If it has not, an entry that repeats an earlier server and cause is left out.
func (h *history) add(entry failedAttempt, started bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	repeated := slices.ContainsFunc(h.failures, func(old failedAttempt) bool {
		return old.server == entry.server && old.cause == entry.cause
	})
	if started {
		h.anyStarted = true
	}
	if len(h.failures) < maxLoggedAttempts && (started || !repeated) {
		h.failures = append(h.failures, entry)
	}
}

// noteWait adds to the time that the request has waited after its latest failure.
func (h *history) noteWait(waited time.Duration) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if len(h.failures) > 0 {
		h.failures[len(h.failures)-1].waited += waited
	}
}

// describe returns the failed attempts as one line. The caller holds mu.
func (h *history) describe() string {
	parts := make([]string, len(h.failures))
	for i, entry := range h.failures {
		parts[i] = fmt.Sprintf("%s: %s (ran %v, then waited %v)",
			entry.server, entry.cause, entry.ran.Round(time.Millisecond), entry.waited.Round(time.Millisecond))
	}
	return strings.Join(parts, "; ")
}

// logAttempts logs a request that was not served, or has moved or been resumed. It skips health
// checks.
func (c *call) logAttempts(outcome exchange.Outcome) {
	result := &c.Result

	// A response that was cut and could not be resumed is not in the history yet.
	serverLost := outcome.Broken() && !c.Slow.Load() && result.Fault == nil
	if serverLost && !c.failureNoted {
		const started = true
		cause := cmp.Or(c.Cause(), errStreamLost)
		c.gate.noteFailure(c, c.target, cause.Error(), started)
	}

	c.history.mu.Lock()
	defer c.history.mu.Unlock()
	ending := outcome.Ending
	served := ending.Outcome == traffic.Served
	if c.Info.HealthCheck || (served && !c.history.anyStarted) {
		return
	}
	skipped, allowed := c.gate.logLimits.allow(ending)
	if !allowed {
		return
	}

	log := c.Log(outcome).With(
		"group", ending.Group,
		"model", shorten(cmp.Or(c.Alias, c.Info.ModelName)),
		"path", shorten(c.Info.CleanPath),
		"key_name", ending.Key,
		"code", outcome.Code,
	)
	if !served {
		log = log.With("reason", ending.Reason, "cause", withoutDetail(outcome.Cause))
	}
	log = log.With(
		"broken", outcome.Broken(),
		"attempts", c.history.describe(),
		"answered_by", result.Node,
		"held", result.Held,
		"queued", result.Queued,
		"duration", time.Since(c.Began),
	)
	if reason := withoutDetail(result.NotResumed); reason != "" {
		log = log.With("not_resumed", reason)
	}
	if skipped > 0 {
		log = log.With("similar_not_logged", skipped)
	}

	switch ending.Outcome {
	case traffic.Failed:
		log.Warn("request failed")
	case traffic.Refused:
		log.Info("request refused")
	case traffic.Abandoned:
		log.Info("request abandoned")
	default:
		log.Info("request moved")
	}
}

// withoutDetail cuts a cause at its colon. What follows may be a server's message, which can quote
// the request.
func withoutDetail(cause string) string {
	cause, _, _ = strings.Cut(cause, ": ")
	return shorten(cause)
}

// shorten bounds text that a client has chosen.
func shorten(text string) string { return fmt.Sprintf("%.256s", text) }

// Record logs a client's request that ended before either half got it.
func (g *Gate) Record(request *exchange.Exchange, outcome exchange.Outcome) {
	unsent := &call{Exchange: request, gate: g}
	unsent.logAttempts(outcome)
}
