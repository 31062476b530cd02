// SPDX-License-Identifier: Apache-2.0

package simulation

import (
	"errors"
	"time"
)

// result is what became of a job. A job that failed is sent once more, later.
type result struct {
	calls []call
	// runs counts how often a server began to work on it.
	runs int
	// pending is set while a client waits for it.
	pending bool
	// lastEnded is when a client last stopped waiting for it.
	lastEnded time.Duration
	// disturbed counts its visits to servers that failed, stalled or drained meanwhile.
	disturbed int
	// seatedAt is when it got its last two seats, the earlier first.
	seatedAt [2]time.Time
	// leftLongQueue is when its continuation got a seat after a long wait in a server's queue.
	leftLongQueue time.Time
	// queueRaces counts the times that another server started it at about the same moment.
	queueRaces int
	// evictedAt is when a spare that it blocked last had to give up its GPU.
	evictedAt time.Time
	// metFullPool is set if it has waited at a gate while all seats were taken.
	metFullPool bool
	// crashed counts the servers that it has brought down.
	crashed int
	// crashedUnseen counts those that may have been back before its link, so that its gate saw no crash.
	crashedUnseen int
	// unavoidable is how long it has waited for a reason that no gate can remove.
	unavoidable time.Duration
	// delivery is that of the latest call.
	delivery delivery
	// blockedChecks counts the gates' requests about its prompt that wait for a blocked front end.
	blockedChecks int
	// keptUntil is until when gates may keep it from the last server that works.
	keptUntil time.Time
	// neglected is the current wait beside a free seat, and stuck the part of it on a server that
	// does not work.
	neglected, stuck time.Duration
	// longest and longestStuck are the records of those.
	longest, longestStuck time.Duration
}

// delivery is what the servers saw of a call.
type delivery struct {
	// reached is set if a server got it.
	reached bool
	// spoiled is set if a wrong server gave it an error or a wrong answer.
	spoiled bool
	// finished is set once a server has sent all of its answer.
	finished bool
	// lostServers counts the servers that exited while they had it.
	lostServers int
}

// call is one request of a client, with the retries of its SDK.
type call struct {
	delivery
	began time.Duration
	// firstToken is when the first output came, which is all of it unless the job is streamed.
	firstToken time.Duration
	lastToken  time.Duration
	ended      time.Duration
	// longestPause is the longest time between two tokens.
	longestPause time.Duration
	text         string
	err          error
	// servable is set if a healthy server could be reached when it ended.
	servable bool
}

func (c *call) receive(text string, now time.Duration) {
	if c.text == "" {
		c.firstToken = now
	} else {
		c.longestPause = max(c.longestPause, now-c.lastToken)
	}
	c.lastToken = now
	c.text += text
}

// failed reports whether the call ended with an error while its client was still waiting.
func (c *call) failed() bool {
	return c.err != nil && !errors.Is(c.err, errCanceled) && !errors.Is(c.err, errTimedOut)
}

// last returns the job's last call.
func (r *result) last() *call { return &r.calls[len(r.calls)-1] }

// failedWithoutOutput reports whether the job's first call has failed before its first token.
func (r *result) failedWithoutOutput() bool { return r.calls[0].failed() && r.calls[0].text == "" }

// answered reports whether the job got its answer in the end.
func (r *result) answered() bool { return r.last().err == nil && !r.last().spoiled }
