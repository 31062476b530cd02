// SPDX-License-Identifier: Apache-2.0

package stream

import "slices"

// Event is an event on its way to the client. Its bytes are valid only during a step.
type Event struct {
	// Raw is empty at the end of the stream, and if a step has dropped the event with *e = Event{}.
	Raw []byte
	// start is the offset of the data in Raw.
	start int
	// end is the offset after the data.
	end int
	// Sent is how many bytes the client got while the event was incomplete.
	Sent int
}

// Data returns the event's first data line or its NDJSON line, without surrounding space.
func (e *Event) Data() []byte { return e.Raw[e.start:e.end] }

// SetData replaces what Data returns.
func (e *Event) SetData(data []byte) {
	if string(data) == string(e.Data()) {
		return
	}
	e.Raw = slices.Concat(e.Raw[:e.start], data, e.Raw[e.end:])
	e.end = e.start + len(data)
}

// Step inspects or changes an event. It also gets empty events, to flush what it holds. A step that
// changes data needs Stream.RewriteLimit. After an error the client gets the event as it is, and
// the stream ends.
type Step func(event *Event) error

// Rewriting returns a step that replaces the data of each event.
func Rewriting(rewrite func(data []byte) []byte) Step {
	return func(event *Event) error {
		event.SetData(rewrite(event.Data()))
		return nil
	}
}
