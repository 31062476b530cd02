// SPDX-License-Identifier: Apache-2.0

package verdict

import (
	"strings"
	"time"

	"github.com/hastate/hastate/instance/evidence"
	"github.com/hastate/hastate/internal/health/tracker"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// Cause is the kind of evidence behind a verdict: one of a few words, for metrics.
type Cause string

// The causes. Those from CauseDecode on make a server FAILED.
const (
	// CauseNone means that nothing was found wrong with the server.
	CauseNone Cause = ""
	// CauseSilent means that the server does not respond, or has not yet.
	CauseSilent Cause = tracker.CauseSilent
	// CauseRefused means that its port refuses connections.
	CauseRefused Cause = tracker.CauseRefused
	// CauseDecode means that the engine stalled while it was generating responses.
	CauseDecode Cause = tracker.CauseDecode
	// CausePrefill means that the engine stalled for longer than a prompt may take.
	CausePrefill Cause = tracker.CausePrefill
	// CauseCanary means that canaries got errors, or timed out in an idle engine.
	CauseCanary Cause = tracker.CauseCanary
	// CauseSaid means that the server itself reports failure.
	CauseSaid Cause = tracker.CauseSaid
)

// MayBePrompt reports whether the reason of a verdict, or a text that contains it, leaves open that
// the engine is only reading a long prompt.
func MayBePrompt(reason string) bool { return strings.Contains(reason, tracker.OverPrompt) }

// Verdict is the decision about a server's health.
type Verdict struct {
	State pb.InstanceState
	Cause Cause
	// Reason explains the state to an operator, and is empty if there is nothing to say. It does
	// not change with each reading, so it can be logged whenever it does.
	Reason   string
	Evidence Evidence
	// Suspicion is why a server that has not failed is ejected.
	Suspicion evidence.Suspicion
}

// Evidence is a verdict in numbers, as of the latest reading.
type Evidence struct {
	// Steps is the engine's step counter.
	Steps uint64
	// Running is the number of requests that the engine works on.
	Running uint32
	// Queued is the number of requests that wait for it.
	Queued uint32
	// Hidden is preset.Progress.Hidden.
	Hidden bool
	// Still is how long the engine has had work and made no step, or 0 if it has no work.
	Still time.Duration
	// Limit is how long that may last, or 0 if the engine has no work.
	Limit time.Duration
	// Silent is, for CauseSilent, how long a response has been overdue, or 0 if the server never
	// gave one. For CauseCanary, it is how long nothing has shown that the engine works.
	Silent time.Duration
	// Canaries is the number of consecutive canaries that have failed.
	Canaries int
	// Looks is the number of consecutive health probes that went unanswered.
	Looks int
}
