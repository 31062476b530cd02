// SPDX-License-Identifier: Apache-2.0

package dialect

import "bytes"

// This file locates server-sent events in a byte stream without copying or changing them, as a
// proxy needs to. Lines end with LF or CRLF.

// EventEnd returns the length of the first event including its blank line, or 0 if it is
// incomplete.
func EventEnd(p []byte) int {
	at := 0
	for {
		n := bytes.IndexByte(p[at:], '\n')
		if n < 0 {
			return 0
		}
		at += n + 1
		if after := bytes.TrimPrefix(p[at:], []byte("\r")); len(after) > 0 && after[0] == '\n' {
			return len(p) - len(after) + 1
		}
	}
}

// EventData returns the bounds of the value of an event's first data line, including surrounding white
// space. Both are 0 if the event has no data.
func EventData(event []byte) (start, end int) {
	if !bytes.HasPrefix(event, []byte("data:")) {
		start = bytes.Index(event, []byte("\ndata:")) + 1
		if start == 0 {
			return 0, 0
		}
	}
	start += len("data:")
	line, _, _ := bytes.Cut(event[start:], []byte("\n"))
	return start, start + len(line)
}
