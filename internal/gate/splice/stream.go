// SPDX-License-Identifier: Apache-2.0

package splice

import (
	"errors"
	"fmt"
	"hash/maphash"

	"github.com/hastate/hastate/internal/engine/prefill"
	"github.com/hastate/hastate/internal/gate/dialect"
)

// ErrDiffers means that the server's output does not match what the client has.
var ErrDiffers = errors.New("the next model server generated a different response, so the stream cannot be continued")

// ErrNextStep means that the server has finished the reasoning or a choice, and the rest needs
// another request.
var ErrNextStep = errors.New("the response continues in another request")

// FaultError means that the server aborted or failed the response. Another one may succeed.
type FaultError struct {
	Message string
	// Event is the server's error event, or "" if it sent none that SDKs report.
	Event string
}

func (f *FaultError) Error() string {
	return fmt.Sprintf("the model server ended the request: %.200s", f.Message)
}

// Policy is what a route allows.
type Policy struct {
	// ReplayOnly forbids continuation.
	ReplayOnly bool
	// Trust continues plain text on servers that cannot render a prompt.
	Trust bool
	// Hold keeps back output that could not be continued, except for reasoning, which starts over.
	Hold bool
	// StreamText exempts plain text from Hold.
	StreamText bool
	// VLLM is set if the servers are known to be vLLM, even without a probe.
	VLLM bool
	// MayStreamCall is asked before the client gets the start of a tool call that the current server
	// could continue. If it is nil, the answer is yes.
	MayStreamCall func(dialect.CallOutput) bool
}

// Stream is a response as its client sees it. It is not safe for concurrent use.
type Stream struct {
	request *dialect.Request
	policy  Policy
	// writer makes the events of later servers fit those that the client has.
	writer dialect.Writer
	// support is what the current server can continue. The next one is expected to match it.
	support prefill.Support

	// delivered summarizes the output that the client has.
	delivered shape
	// tracks records that output, by the name of the track.
	tracks map[string]*track
	// calls records its tool calls, if followCall has followed them.
	calls []call
	// recordedBytes is the length of the text that tracks and calls store.
	recordedBytes int
	// tokens estimates how many tokens the client's output has.
	tokens int
	// blankTokens counts the latest of those tokens that are only white space.
	blankTokens int
	// firstEvent is the data of the first event. The writer models keep-alives on it.
	firstEvent string
	// outputEnded is set once the client has the event that ends the output, such as the one with a
	// finish_reason. Closing events may still follow.
	outputEnded bool
	// sentLastEvent is set once the client has the last event of its stream, such as [DONE] or an
	// error.
	sentLastEvent bool

	// retried is set from the second server on.
	retried bool
	// continued is set once the output is the work of several servers, which rules out a replay.
	continued bool
	// reasoningEnded is set once a separate request has finished the reasoning.
	reasoningEnded bool
	// truncated is set once that request has reached the token limit, or the context is full.
	truncated bool
	// reasoningFrom is the offset in the reasoning track at which the latest restart begins.
	reasoningFrom int
	// owesTool is set if a tool call that followed the client's text was discarded.
	owesTool bool
	// unusable counts the continuations that did not finish a tool call.
	unusable int
	// released is set once text is no longer recorded or held.
	released bool
	// passThrough is set once the caller forwards events itself, and none is decoded.
	passThrough bool
	// uncounted is set if the closing events wait for the length of the input.
	uncounted bool

	// choices has a stream for each choice if the request asks for several, and is otherwise nil.
	choices []*Stream
	// currentChoice is the index of the choice that a later server generates.
	currentChoice int

	server server
	// out collects the client's events during a call. The next call reuses it.
	out []byte
}

// track is one string of the response, such as its text or the arguments of a tool call.
type track struct {
	// text is stored only for text and reasoning. A replay needs only the length and the hash.
	text   []byte
	length int
	hash   maphash.Hash

	// toRepeat is how many bytes the current server must still repeat before it has new output.
	toRepeat int
	// repeatedHash covers the bytes that it has repeated so far.
	repeatedHash maphash.Hash
	// wantSum is the sum that repeatedHash must have when toRepeat reaches 0.
	wantSum uint64
}

// expectRepeat requires the current server's output to begin with length bytes that hash to sum.
func (t *track) expectRepeat(length int, sum uint64) {
	t.toRepeat = length
	t.wantSum = sum
	t.repeatedHash.SetSeed(t.hash.Seed())
}

// server is the state of the current server's stream. It is reset for each server.
type server struct {
	decoder decoder
	// resumes is set if the client has output from an earlier server.
	resumes bool
	// contributed is set if the client has output from this server.
	contributed bool
	// mayEnd is set if the latest event does not require another.
	mayEnd bool

	// prefilledBytes is the length of the text that the server was asked to continue.
	prefilledBytes int
	// prefilledTokens is how many tokens of the output the server got as input.
	prefilledTokens int
	// pastReasoning is set if the server was told that the reasoning has ended.
	pastReasoning bool
	// path is the endpoint of a detour through another API than the client's, or "".
	path string
	// converter turns the events of that detour into the client's API. It is nil without one.
	converter *dialect.Converter
	// callConverter takes its place if the client has tool calls.
	callConverter *dialect.CallConverter
	// stopLag replaces the request's StopLag in a request for the rest of the reasoning.
	stopLag int

	// onlyCounts is set if the server only counts the input of a response that is at its limit.
	onlyCounts bool
	// countEvent is then its latest event with that count.
	countEvent []byte

	// restarting is set while a server that started over has only repeated the old reasoning.
	restarting bool
	// repeatedBytes is how much of that reasoning it has repeated.
	repeatedBytes int

	// held are the events that the client does not have yet.
	held      []event
	heldBytes int
	// holdsOutput is set if any held event has output.
	holdsOutput bool
	// received summarizes the client's output together with the held output.
	received shape
	// tailEvents is how many of the first held events only wait for a cut point.
	tailEvents int
	tail       tail
	call       latestCall
}

// event is a decoded event. Its bytes are head, data and tail, in that order.
type event struct {
	dialect.Event
	head string
	data string
	tail string
	// cut is the offset of the last cut point in the last delta, or noCut.
	cut int
	// followed is set if the event is part of a tool call that followCall has followed.
	followed bool
	// place is where it leaves that call.
	place dialect.Place
}

func (e *event) hasOutput() bool { return len(e.Deltas) > 0 || e.Opaque != nil }

// hasOutput is the method as a function, for searching a slice of events.
func hasOutput(e event) bool { return e.hasOutput() }

// New returns the stream for a request.
func New(request *dialect.Request, policy Policy) *Stream {
	s := &Stream{
		request: request,
		policy:  policy,
		writer:  request.NewWriter(request),
		tracks:  map[string]*track{dialect.Text: {}, dialect.Reasoning: {}},
	}
	choiceRequest, choiceCount := request.Choices()
	for range choiceCount {
		s.choices = append(s.choices, New(choiceRequest, policy))
	}
	s.SetSupport(prefill.Support{})
	return s
}

// Fresh reports whether the client has output from the current server.
func (s *Stream) Fresh() bool { return s.server.contributed }

// Delivered reports whether the client has any output.
func (s *Stream) Delivered() bool { return s.delivered.hasOutput }

// Finished reports whether the client has all of the output.
func (s *Stream) Finished() bool { return s.outputEnded || s.sentLastEvent }

// prefix returns a copy of the output that the client has.
func (s *Stream) prefix() dialect.Prefix {
	return dialect.Prefix{
		Reasoning: string(s.tracks[dialect.Reasoning].text),
		Text:      string(s.tracks[dialect.Text].text),
		Calls:     s.deliveredCalls(),
		Unusable:  s.unusable > 0,
		LastTry:   s.unusable >= maxUnusable-1,
		Tokens:    s.tokens,
	}
}
