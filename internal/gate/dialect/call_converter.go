// SPDX-License-Identifier: Apache-2.0

package dialect

import (
	"cmp"
	"errors"
	"regexp"
	"slices"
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

var tagPattern = regexp.MustCompile(`<[^<>]+>`)

// CallConverter turns the stream that continues a response with tool calls into the events that
// follow the client's.
type CallConverter struct {
	// Via decodes the stream.
	Via     *Dialect
	request *Request
	out     emitter

	// interrupted is the client's last call.
	interrupted prefill.Call
	// finishes is set if the server has to finish that call. Otherwise it generates what follows.
	finishes bool
	// raw is set if the server's text is the rest of the call.
	raw bool
	// tagged reads that text, unless it is JSON.
	tagged *taggedRest
	// added is what the server has added to the interrupted call.
	added strings.Builder
	// passed is how many bytes of that have become events.
	passed int
	// closingTags are those with which the template ends a call.
	closingTags []string

	// arguments follows the latest call.
	arguments Arguments
	// repeatsCall is set if the server may announce the client's last call again, without arguments.
	repeatsCall bool
	// announced is the latest call, until the client's events begin it.
	announced struct{ id, name string }
	// afterText is set if text has followed it.
	afterText bool
	// reason is the finish_reason, once the server has ended its output.
	reason string
	// usage has the server's counts, in the format of chat.
	usage string
}

// NewCallConverter returns the converter for the Continuation of output with tool calls. w must have
// been switched.
func (r *Request) NewCallConverter(c Continuation, p Prefix, s prefill.Support, w Writer) *CallConverter {
	converter := &CallConverter{
		Via:         cmp.Or(c.Via, r.Dialect),
		request:     r,
		out:         w.emitter(),
		interrupted: p.Calls[len(p.Calls)-1],
		raw:         c.raw,
		closingTags: tagPattern.FindAllString(s.Calls.Close, -1),
		repeatsCall: s.Server == prefill.LlamaCpp,
	}
	converter.arguments.Add(converter.interrupted.Arguments)
	converter.finishes = !converter.arguments.Whole()
	if converter.raw && s.Calls.Tagged() {
		converter.tagged = newTaggedRest(s.Calls, r.schema(converter.interrupted.Name), &converter.arguments)
	}
	return converter
}

// Kept returns how many bytes the converter holds.
func (c *CallConverter) Kept() int {
	if c.tagged != nil {
		return c.tagged.text.Len()
	}
	return c.added.Len()
}

// Convert returns the framed events for one event of the server. They are valid together with
// ErrCallWhole, and empty with any other error.
func (c *CallConverter) Convert(e *Event, data string) (string, error) {
	if c.finishes && c.reason == "" {
		return c.finishCall(e, data)
	}
	return c.followCall(e, data)
}

// finishCall converts an event with the rest of the interrupted call.
func (c *CallConverter) finishCall(e *Event, data string) (string, error) {
	piece, err := c.argumentsIn(e)
	if err != nil {
		return "", err
	}

	// Before the first key, servers differ in whether they have sent the opening brace.
	if c.added.Len() == 0 && !c.arguments.hasKey && piece != "" {
		piece = strings.TrimLeft(piece, prefill.Space)
		if c.arguments.want != wantObject {
			piece = strings.TrimPrefix(piece, "{")
		} else if piece != "" && !c.raw && !strings.HasPrefix(piece, "{") {
			piece = "{" + piece
		}
	}
	piece = strings.TrimSuffix(piece, c.arguments.Add(piece))
	c.added.WriteString(piece)

	// A parser may close the arguments when the output ends, so only raw text counts then.
	whole := c.arguments.Whole() && (c.raw || !e.Finish)
	pending := c.added.String()[c.passed:]
	switch {
	case whole && (c.raw || c.hasRightKeys()):
		return c.out.delta(arguments, pending), ErrCallWhole
	case e.Truncated:
		c.reason = "length"
		events := ""
		if pending != "" {
			events = c.out.delta(arguments, pending)
		}
		return events + c.ending(e, data), nil
	case whole, c.arguments.invalid, e.Finish, e.Done:
		return "", ErrUnusableCall
	case pending == "", c.mayHaveClosingTag(pending):
		return "", nil
	}
	c.passed += len(pending)
	return c.out.delta(arguments, pending), nil
}

// mayHaveClosingTag reports whether a text has one of the closing tags, or ends with the start of one.
// The model may then have ended the call without closing its string. Such text waits until the call is
// whole, so that another try starts before it.
func (c *CallConverter) mayHaveClosingTag(text string) bool {
	end := text[max(strings.LastIndexByte(text, '<'), 0):]
	return slices.ContainsFunc(c.closingTags, func(tag string) bool {
		return strings.Contains(text, tag) || strings.HasPrefix(tag, end)
	})
}

// argumentsIn returns the JSON that an event adds to the interrupted call.
func (c *CallConverter) argumentsIn(e *Event) (string, error) {
	var piece strings.Builder
	for _, d := range e.Deltas {
		switch {
		case c.raw, d.IsArguments():
			piece.WriteString(d.Text)
		case d.IsCallName() && d.Text == c.interrupted.Name && c.added.Len() == 0:
			// llama.cpp announces the call again.
		case strings.TrimSpace(d.Text) != "":
			return "", ErrUnusableCall
		}
	}
	if c.tagged != nil {
		return c.tagged.add(piece.String())
	}
	return piece.String(), nil
}

// hasRightKeys reports whether the finished call has the arguments that its function requires, and none
// twice. llama.cpp's grammar would have seen to that, but it does not apply to the rest of a call.
func (c *CallConverter) hasRightKeys() bool {
	given := map[string]bool{}
	for key := range gjson.Parse(c.interrupted.Arguments + c.added.String()).ForEach {
		if given[key.Str] {
			return false
		}
		given[key.Str] = true
	}
	for _, name := range c.request.schema(c.interrupted.Name).Get("required").Array() {
		if !given[name.Str] {
			return false
		}
	}
	return true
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
			c.announced.id = d.callID(data)
			c.announced.name = d.Text
			if !c.repeatsCall {
				events.WriteString(c.beginCall())
			}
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
	case c.Via == Chat:
		c.usage = usage.Raw
	default:
		c.usage = encode(object{
			"prompt_tokens":     usage.Get("input_tokens").Int(),
			"completion_tokens": usage.Get("output_tokens").Int(),
		})
	}
}
