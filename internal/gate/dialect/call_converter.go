// SPDX-License-Identifier: Apache-2.0

package dialect

import (
	"cmp"
	"errors"
	"strings"

	"github.com/tidwall/gjson"

	"github.com/hastate/hastate/internal/engine/prefill"
)

var (
	// ErrCallWhole means that the interrupted call is whole. What follows it needs another request.
	ErrCallWhole = errors.New("the interrupted tool call is whole")
	// ErrUnusableCall means that the server's output is no valid rest of the call.
	ErrUnusableCall = errors.New("the next model server did not finish the interrupted tool call")
)

// CallConverter turns the stream that continues a response with tool calls into the events that
// follow the client's.
type CallConverter struct {
	// Via decodes the stream.
	Via     *Dialect
	request *Request
	out     emitter
	// calls has the calls that the server writes without its grammar.
	calls *callOutput
	// reader reads the server's raw text. It is nil if llama.cpp parses its own output.
	reader *callReader
	// reason is the finish_reason, once the server has ended its output.
	reason string
	// usage has the server's counts, in the format of chat.
	usage string

	// The fields below are for a converter without a reader.

	// finishes is set if the server has to finish the interrupted call. Otherwise it generates what
	// follows that.
	finishes bool
	// pending is what the server has added to that call, and calls does not have yet.
	pending string
	// closingTags are those with which the template ends a call.
	closingTags []string
	// arguments follows the latest call.
	arguments Arguments
	// announced is the latest call, until the client's events begin it. The server may announce the
	// client's last call again, without arguments.
	announced struct{ id, name string }
	// afterText is set if text has followed that call.
	afterText bool
}

// NewCallConverter returns the converter for the Continuation of output with tool calls. w must have
// been switched.
func (r *Request) NewCallConverter(c Continuation, p Prefix, s prefill.Support, w Writer) *CallConverter {
	interrupted := p.Calls[len(p.Calls)-1]
	converter := &CallConverter{Via: cmp.Or(c.Via, r.Dialect), request: r, out: w.emitter()}
	converter.calls = newCallOutput(r, converter.out, interrupted)

	// llama.cpp passes on no invalid JSON. Its grammar also forces the required keys, but not with every
	// template, so a key that each try leaves out is the model's own mistake.
	hasGrammar := s.Server == prefill.LlamaCpp
	converter.calls.uniqueKeys = hasGrammar
	converter.calls.requiredKeys = hasGrammar && !p.LastTry
	if s.Calls.Raw {
		converter.reader = newCallReader(r, s.Calls, converter.calls, p.LastTry && !hasGrammar)
		return converter
	}
	converter.closingTags = tagPattern.FindAllString(s.Calls.Close, -1)
	converter.arguments.Add(interrupted.Arguments)
	converter.finishes = !converter.arguments.Whole()
	return converter
}

// Kept returns how many bytes the converter holds.
func (c *CallConverter) Kept() int {
	kept := c.calls.added.Len() + len(c.pending)
	if c.reader != nil {
		kept += len(c.reader.text)
	}
	return kept
}

// Convert returns the framed events for one event of the server. They are valid together with
// ErrCallWhole, and empty with any other error.
func (c *CallConverter) Convert(e *Event, data string) (string, error) {
	switch {
	case c.reason != "":
		return c.ending(e, data), nil
	case c.reader != nil:
		return c.readCalls(e, data)
	case c.finishes:
		return c.finishCall(e, data)
	}
	return c.followCall(e, data)
}

// readCalls converts an event with raw text.
func (c *CallConverter) readCalls(e *Event, data string) (string, error) {
	for _, d := range e.Deltas {
		if err := c.reader.add(d.Text); err != nil {
			return "", err
		}
	}
	switch {
	case e.Truncated:
		c.reason = "length"
		c.calls.flush()
	case e.Finish:
		c.reason = "tool_calls"
		if err := c.reader.end(); err != nil {
			return "", err
		}
	}
	return c.calls.take() + c.ending(e, data), nil
}

// finishCall converts an event with the rest of the interrupted call.
func (c *CallConverter) finishCall(e *Event, data string) (string, error) {
	piece, err := c.argumentsIn(e)
	if err != nil {
		return "", err
	}

	// Before the first key, the server may or may not send the opening brace.
	if c.Kept() == 0 && !c.arguments.hasKey && piece != "" {
		piece = strings.TrimLeft(piece, prefill.Space)
		if c.arguments.want != wantObject {
			piece = strings.TrimPrefix(piece, "{")
		} else if piece != "" && !strings.HasPrefix(piece, "{") {
			piece = "{" + piece
		}
	}
	c.pending += strings.TrimSuffix(piece, c.arguments.Add(piece))

	// The parser may close the arguments when the output ends.
	whole := c.arguments.Whole() && !e.Finish
	switch {
	case whole:
		c.calls.add(c.pending)
		if err := c.calls.endCall(); err != nil {
			return "", err
		}
		return c.calls.take(), ErrCallWhole
	case e.Truncated:
		c.reason = "length"
		c.calls.add(c.pending)
		c.calls.flush()
	case c.arguments.invalid, e.Finish, e.Done:
		return "", ErrUnusableCall
	case lengthBefore(c.pending, c.closingTags...) == len(c.pending):
		// Text with a closing tag waits until the call is whole, because the model may have ended the
		// call without closing its string. Another try then starts before that tag.
		c.calls.add(c.pending)
		c.pending = ""
	}
	return c.calls.take() + c.ending(e, data), nil
}

// argumentsIn returns the JSON that an event adds to the interrupted call.
func (c *CallConverter) argumentsIn(e *Event) (string, error) {
	var piece strings.Builder
	for _, d := range e.Deltas {
		switch {
		case d.IsArguments():
			piece.WriteString(d.Text)
		case d.IsCallName() && d.Text == c.calls.call.Name && c.Kept() == 0:
			// The server announces the call again.
		case strings.TrimSpace(d.Text) != "":
			return "", ErrUnusableCall
		}
	}
	return piece.String(), nil
}

// followCall converts an event with what follows a whole call.
func (c *CallConverter) followCall(e *Event, data string) (string, error) {
	var events strings.Builder
	for _, d := range e.Deltas {
		switch {
		case d.Track == Reasoning:
			if strings.TrimSpace(d.Text) != "" {
				return "", ErrUnusableCall
			}
		case c.request.oneCall: // the server does not know of the first call
		case d.Track == Text:
			// White space between calls is no text.
			c.afterText = c.afterText || strings.TrimSpace(d.Text) != ""
			if c.afterText {
				events.WriteString(c.out.delta(Text, d.Text))
			}
		case d.IsCallName() && c.arguments.Whole():
			c.announced.id = d.CallID(data)
			c.announced.name = d.Text
		case d.IsArguments():
			events.WriteString(c.beginCall())
			if c.afterText || strings.TrimSpace(c.arguments.Add(d.Text)) != "" {
				return "", ErrUnusableCall
			}
			events.WriteString(c.out.delta(arguments, d.Text))
		default:
			return "", ErrUnusableCall
		}
	}

	switch {
	case e.Truncated:
		c.reason = "length"
	case e.Finish:
		c.reason = "tool_calls"
	}

	if c.arguments.invalid || (c.reason == "tool_calls" && !c.arguments.Whole()) {
		return "", ErrUnusableCall
	}
	return events.String() + c.ending(e, data), nil
}

// ending returns the client's closing events once the server has sent its own.
func (c *CallConverter) ending(e *Event, data string) string {
	c.noteUsage(data)
	if !e.Done || c.reason == "" {
		return ""
	}
	return c.out.end(c.reason, "", gjson.Parse(c.usage))
}

// beginCall returns the events that begin the announced call, if there is one.
func (c *CallConverter) beginCall() string {
	call := c.announced
	if call.name == "" {
		return ""
	}
	c.announced.name = ""
	c.arguments = Arguments{}
	c.afterText = false
	return c.out.call(call.id, call.name)
}

// noteUsage records the token counts of a closing event.
func (c *CallConverter) noteUsage(data string) {
	if c.reason == "" {
		return
	}
	usage := gjson.Parse(gjson.Get(data, "usage").Raw + gjson.Get(data, "response.usage").Raw)
	switch {
	case !usage.IsObject():
	case c.Via == Chat, c.Via == Completions:
		c.usage = usage.Raw
	default:
		c.usage = encode(object{
			"prompt_tokens":     usage.Get("input_tokens").Int(),
			"completion_tokens": usage.Get("output_tokens").Int(),
		})
	}
}
