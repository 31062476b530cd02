// SPDX-License-Identifier: Apache-2.0

package simulation

import (
	"errors"
	"strings"
	"time"
)

// result is what became of a job. A job that failed is sent once more, later.
type result struct {
	calls []call
	// sent is when its client first sent it.
	sent time.Duration
	// pending is set while a client waits for it.
	pending bool
	// lastEnded is when a client last stopped waiting for it.
	lastEnded time.Duration
	// delivery is that of the latest call.
	delivery delivery
}

// delivery is what the servers saw of a call.
type delivery struct {
	// reached is set if a server got it.
	reached bool
	// garbled is set if a wrong server has written any of its text.
	garbled bool
	// rejected is set if the last server that got it was wrong, and returned 500.
	rejected bool
	// crashed counts the servers that it has brought down.
	crashed int
	// finished is set once a server has sent all of its answer.
	finished bool
	// version is the model version that its first output came from.
	version string
}

// call is one request of a client, with the retries of its SDK.
type call struct {
	delivery
	began time.Duration
	// firstToken is when the first output came, which is all of it unless the job is streamed.
	firstToken time.Duration
	lastToken  time.Duration
	// longestPause is the longest time between two tokens.
	longestPause time.Duration
	text         string
	err          error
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

// isWrong reports whether the call's text is not the answer to j, or its beginning if it did not end well.
func (c *call) isWrong(j job) bool {
	answer := j.answer(0, j.tokens)
	if c.err != nil {
		return !strings.HasPrefix(answer, c.text)
	}
	return c.text != answer
}

// timeToFirstToken is the whole wait, if no token ever came.
func (r *result) timeToFirstToken() time.Duration {
	for _, c := range r.calls {
		if c.text != "" {
			return c.firstToken - r.sent
		}
	}
	return r.lastEnded - r.sent
}

// longestPause includes the time from a broken stream to its repetition, and from the last token to
// the end. hadOutput is false if no token ever came.
func (r *result) longestPause() (longest time.Duration, hadOutput bool) {
	var lastToken time.Duration
	for _, c := range r.calls {
		if c.text == "" {
			continue
		}
		if hadOutput {
			longest = max(longest, c.firstToken-lastToken)
		}
		longest = max(longest, c.longestPause)
		lastToken = c.lastToken
		hadOutput = true
	}
	return max(longest, r.lastEnded-lastToken), hadOutput
}
