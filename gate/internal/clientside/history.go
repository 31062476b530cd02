// SPDX-License-Identifier: Apache-2.0

package clientside

import (
	"cmp"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/hastate/hastate/gate/internal/exchange"
)

// The causes of a lost stream that no event has canceled.
var (
	errStreamLost  = errors.New("the connection was lost during the stream")
	errStreamFault = errors.New("the model server ended the stream with an error")
)

// maxLoggedAttempts bounds the failed attempts that are logged for one request.
const maxLoggedAttempts = 16

// history is what went wrong with a request at its client's gate. Both of its attempts may add to
// it.
type history struct {
	mu    sync.Mutex
	steps []failedAttempt
	// moved is set once an attempt has ended that a server may have begun.
	moved bool
}

type failedAttempt struct {
	server string
	cause  string
	// ran is how long the attempt took, and waited how long the request was held or queued
	// afterward.
	ran, waited time.Duration
}

// noteFailure adds the current attempt at t to the history. Repeated refusals are one step.
func (g *Gate) noteFailure(x *call, t target, cause string, started bool) {
	step := failedAttempt{server: "no server"}
	s := &x.original().history
	x.noted = true
	if t.balanced {
		cause = strings.Replace(cause, "primary", "server", 1)
	}
	step.cause, _, _ = strings.Cut(cause, ": ")
	if t != (target{}) { // the rest may be a server's message, which can quote the request
		step.server = t.name(g.cfg.Node)
		step.ran = time.Since(x.attemptBegan)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	repeated := slices.ContainsFunc(s.steps, func(old failedAttempt) bool {
		return old.server == step.server && old.cause == step.cause
	})
	s.moved = s.moved || started
	if len(s.steps) < maxLoggedAttempts && (started || !repeated) {
		s.steps = append(s.steps, step)
	}
}

func (s *history) noteWait(d time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.steps) > 0 {
		s.steps[len(s.steps)-1].waited += d
	}
}

// logAttempts logs a request that has failed, moved or been resumed.
func (x *call) logAttempts(o exchange.Outcome) {
	s := &x.history
	r := &x.Result
	failed := o.Broken() || o.Code >= http.StatusInternalServerError || r.Fault != nil
	if o.Broken() && !x.noted && !x.Slow.Load() && r.Fault == nil { // a response that could not be resumed
		x.g.noteFailure(x, x.at, cmp.Or(x.Cause(), errStreamLost).Error(), true)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if x.Info.HealthCheck || !failed && !s.moved {
		return
	}
	steps := make([]string, len(s.steps))
	for i, step := range s.steps {
		steps[i] = fmt.Sprintf("%s: %s (ran %v, then waited %v)",
			step.server, step.cause, step.ran.Round(time.Millisecond), step.waited.Round(time.Millisecond))
	}
	log := x.Log(o).With("group",
		x.Group, "path", x.Info.CleanPath, "key_name", x.KeyName, "code", o.Code, "broken", o.Broken(),
		"attempts", strings.Join(steps, "; "), "answered_by", r.Node, "held", r.Held, "queued", r.Queued, "duration",
		time.Since(x.Began))
	if reason, _, _ := strings.Cut(r.NotResumed, ": "); reason != "" {
		log = log.With("not_resumed", reason)
	}
	if failed {
		log.Warn("request failed")
	} else {
		log.Info("request moved")
	}
}

// Record logs a client's request that ended before either half got it.
func (g *Gate) Record(x *exchange.Exchange, o exchange.Outcome) {
	(&call{Exchange: x, g: g}).logAttempts(o)
}
