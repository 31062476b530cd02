// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"cmp"
	"fmt"
	"log/slog"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"
)

// maxStorySteps bounds the failed attempts that are logged for one request.
const maxStorySteps = 16

// story is what went wrong with a request at its client's gate. Both of its attempts may add to it.
type story struct {
	mu    sync.Mutex
	steps []storyStep
	// moved is set once an attempt has ended that a server may have begun.
	moved bool
}

type storyStep struct {
	server, cause string
	// ran is how long the attempt took, and waited how long the request was held or queued afterward.
	ran, waited time.Duration
}

// noteFailure adds the current attempt at t to the story. Repeated refusals are one step.
func (g *Gate) noteFailure(x *exchange, t target, cause string, started bool) {
	step, s := storyStep{server: "no server"}, &x.request().story
	if x.noted = true; t.balanced {
		cause = strings.Replace(cause, "primary", "server", 1)
	}
	if step.cause, _, _ = strings.Cut(cause, ": "); t != (target{}) { // the rest may be a server's message, which can quote the request
		step.server, step.ran = t.name(g.cfg.Node), time.Since(x.attemptBegan)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	repeated := slices.ContainsFunc(s.steps, func(old storyStep) bool { return old.server == step.server && old.cause == step.cause })
	if s.moved = s.moved || started; len(s.steps) < maxStorySteps && (started || !repeated) {
		s.steps = append(s.steps, step)
	}
}

func (s *story) noteWait(d time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.steps) > 0 {
		s.steps[len(s.steps)-1].waited += d
	}
}

// requestLog returns the logger for a request that has ended with those response headers.
func (g *Gate) requestLog(x *exchange, response http.Header) *slog.Logger {
	x.identify(response) // the client may have left before the response
	if id := response.Get(headerRequestID); id != x.id {
		return g.log.With("request_id", id, "gate_request_id", x.id)
	}
	return g.log.With("request_id", x.id)
}

// logStory logs a client's request that has failed, moved or been resumed.
func (g *Gate) logStory(x *exchange, response http.Header, code int, broken bool) {
	s, failed := &x.story, broken || code >= http.StatusInternalServerError || x.fault != nil
	if broken && !x.noted && !x.slow.Load() && x.fault == nil { // a response that could not be resumed
		g.noteFailure(x, x.at, cmp.Or(x.why(), errStreamLost).Error(), true)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if x.peer || x.HealthCheck || !failed && !s.moved {
		return
	}
	steps := make([]string, len(s.steps))
	for i, step := range s.steps {
		steps[i] = fmt.Sprintf("%s: %s (ran %v, then waited %v)", step.server, step.cause, step.ran.Round(time.Millisecond), step.waited.Round(time.Millisecond))
	}
	log := g.requestLog(x, response).With("group", x.Group, "path", x.CleanPath, "key_name", x.keyName, "code", code, "broken", broken,
		"attempts", strings.Join(steps, "; "), "answered_by", x.node, "held", x.held, "queued", x.queued, "duration", time.Since(x.began))
	if x.refused != "" {
		reason, _, _ := strings.Cut(x.refused, ": ")
		log = log.With("not_resumed", reason)
	}
	if failed {
		log.Warn("request failed")
	} else {
		log.Info("request moved")
	}
}
