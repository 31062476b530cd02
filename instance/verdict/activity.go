// SPDX-License-Identifier: Apache-2.0

package verdict

import pb "github.com/hastate/hastate/proto/hastate/v1"

// Activity says whether a canary may be waiting behind the work of clients.
type Activity struct {
	// Busy is set if the server shows work other than canaries, and has neither stalled nor failed.
	Busy bool
	// Advances grows whenever the engine is seen to make progress.
	Advances uint64
}

// Activity returns the server's activity. probing is the number of canaries in flight that the
// judge has not sent.
func (j *Judge) Activity(probing int) Activity {
	canaries := probing + int(j.ghosts)
	if j.running || j.doubt != nil {
		canaries++
	}
	work := int(requests(j.read)) > canaries
	if j.read.Hidden && requests(j.read) == 1 {
		// That may be a guess about an engine that shows no counters during a step. A hung idle
		// engine looks the same, so a gate must have seen the request.
		work = j.offered
	}
	healthy := j.Verdict().State == pb.InstanceState_INSTANCE_STATE_READY && j.unread == "" && !j.erred && !j.suspect()
	return Activity{Busy: work && healthy, Advances: j.advances}
}
