// SPDX-License-Identifier: Apache-2.0

package verdict

import pb "github.com/hastate/hastate/proto/hastate/v1"

// Activity says whether a canary may be waiting behind the work of clients.
type Activity struct {
	// Busy is set if the server shows work other than canaries, and has neither stalled nor failed.
	Busy bool
	// Advances grows whenever the engine is seen to make progress.
	Advances uint64
	// Quiet is set if the server responds, shows no such work, and nothing is wrong with it.
	Quiet bool
}

// Activity returns the server's activity. probing is the number of canaries in flight that the
// judge has not sent.
func (j *Judge) Activity(probing int) Activity {
	// The engine works for clients if it has more requests than canaries can account for.
	canaries := probing + int(j.canary.abandoned)
	if j.canary.outstanding() {
		canaries++
	}

	latest := j.counters.latest
	hasClientWork := int(requests(latest)) > canaries
	if latest.Hidden && requests(latest) == 1 {
		// For an engine that shows no counters during a step, a count of one may be only a guess.
		// A hung idle engine looks the same, so trust it only if a gate has waited for a response.
		hasClientWork = j.gate.waited
	}

	ready := j.Verdict().State == pb.InstanceState_INSTANCE_STATE_READY
	healthy := ready && j.counters.readError == "" && !j.canary.gotError && !j.suspectsStall()
	return Activity{
		Busy:     hasClientWork && healthy,
		Advances: j.counters.advances,
		Quiet:    ready && !hasClientWork && !j.inDoubt(),
	}
}

// inDoubt reports whether the next probe or reading may confirm that something is wrong.
func (j *Judge) inDoubt() bool {
	probeFailed := j.probes.unanswered > 0 || j.probes.reportedFailure != ""
	canaryFailed := j.canary.failures > 0 || j.canary.pendingTimeout != nil
	return probeFailed || canaryFailed || j.suspicion().Stuck > 0
}
