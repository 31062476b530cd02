// SPDX-License-Identifier: Apache-2.0

package evidence

import "context"

// Request is a client's small stateless request that is known to be good, because a server has
// answered it. It exists only in memory.
type Request interface {
	// Replay sends it to the local server again, and returns what was wrong with the answer: a defect,
	// or Missing. It returns "" if the server has answered well, or has shown nothing, as by turning it
	// away. It has a time limit of its own.
	Replay(ctx context.Context) (defect string)
}

// Missing is the defect of an answer that has not come in time.
const Missing = "missing"

// Outdone describes the requests that a server has lately failed, and that another has then served.
type Outdone struct {
	// Count leaves out those that got no answer.
	Count int
	// Request is the latest of those that is small, or nil.
	Request Request
	// Hung is set if that one got none.
	Hung bool
	// InRun is set if one of them is among Work.BadAnswers.
	InRun bool
	// Mutual is set if the server has lately served a request that another has failed. The requests
	// may then fail by chance.
	Mutual bool
}
