// SPDX-License-Identifier: Apache-2.0

package dialect

// EventOverlap is how much of an event's terminator an earlier read may hold.
const EventOverlap = len("\n\r")

// EventSplitter divides a stream into events.
type EventSplitter struct {
	// End is EventEnd, or its equivalent for another framing.
	End func(p []byte) int
	// Rest is the incomplete event. A caller may remove bytes from its start.
	Rest []byte
}

// Split takes the next part of the stream, and calls each for the events that it completes. An
// event is valid only during that call. After an error, the remainder of p is discarded.
func (s *EventSplitter) Split(p []byte, each func(event []byte) error) error {
	from := max(0, len(s.Rest)-EventOverlap)
	buffered := len(s.Rest) > 0
	if buffered {
		s.Rest = append(s.Rest, p...)
		p = s.Rest
	}
	for n := s.End(p[from:]); n > 0; n = s.End(p) {
		if err := each(p[:from+n]); err != nil {
			s.Rest = nil
			return err
		}
		p = p[from+n:]
		from = 0
	}
	if !buffered || len(p) < len(s.Rest) {
		s.Rest = append(s.Rest[:0], p...)
	}
	return nil
}
