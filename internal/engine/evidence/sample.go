// SPDX-License-Identifier: Apache-2.0

package evidence

import (
	"errors"
	"time"
)

// This file reads a model's answers, and recognizes those that a broken engine would give. It
// decides nothing about a server.

// SampleTokens is the length of a sample.
const SampleTokens = 8

// ErrNoSample means that a server cannot give samples, for example because it generates no text.
var ErrNoSample = errors.New("the model gives no sample")

// Sample is the result of a canary of SampleTokens.
type Sample struct {
	Answer
	// Failed is set if the server has responded with an error of its own in place of an answer.
	Failed bool
	Took   time.Duration
}

// Defect returns what is wrong with the sample's content, or "".
func (s Sample) Defect() string {
	if s.Failed {
		return Errors
	}
	return s.Answer.Defect()
}
