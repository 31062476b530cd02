// SPDX-License-Identifier: Apache-2.0

package tracker

import (
	"fmt"
	"time"

	"github.com/hastate/hastate/internal/engine/evidence"
)

const (
	// minErrors is how many errors a server must have before it counts as failing.
	minErrors = 5
	// blameAfter is how long they must last before the server is blamed.
	blameAfter = 3 * time.Second
	// shunTime is after how long status shows a server that the gates avoid.
	shunTime = time.Minute
)

// judgeErrors says what follows from the errors that clients get. Those alone prove nothing, because
// the requests may be bad. So they lead to no ejection or restart, which a canary must confirm. The
// server is blamed if most of several clients fail, or a request that it has served before.
func judgeErrors(errors evidence.ErrorRun) evidence.Failing {
	if errors.Failed < minErrors {
		return evidence.Failing{}
	}
	mostClientsFail := 2*errors.FailingClients > errors.Clients
	isConfirmed := errors.FailingClients > 1 || errors.Regressed
	return evidence.Failing{
		Failed:   errors.Failed,
		Requests: errors.Requests,
		Age:      errors.Age,
		Blamed:   errors.Lasted >= blameAfter && mostClientsFail && isConfirmed,
	}
}

// refusesOrFails reports whether the latest that a client got was a refusal or an error, not long ago.
func (t *Tracker) refusesOrFails(within time.Duration) bool {
	refuses := t.clients.refusedAt >= t.clients.outputAt && t.within(t.clients.refusedAt, within)
	return refuses || (t.work.LastFailed && t.within(t.clients.badAnswerAt, within))
}

// whyUnreliable returns evidence.Suspicion.Unreliable.
func (t *Tracker) whyUnreliable() string {
	// A server that the gates avoid gets few requests, and those may all be bad.
	isAtFault := t.within(t.clients.refusedAt, shunTime) || t.work.Outdone.Count > 0
	isShunned := isAtFault && t.clients.shunnedAt > 0 && t.now-t.clients.shunnedAt >= shunTime
	switch count := t.work.Outdone.Count; {
	case count >= suspiciousRun && !t.work.Outdone.Mutual:
		return fmt.Sprintf("has failed %d requests that other servers then served", count)
	case isShunned && !t.hasRequestSince(t.clients.shunnedAt) && t.work.HasReplacement():
		return "has refused or failed all requests for over a minute, so the gates avoid it"
	}
	return ""
}
