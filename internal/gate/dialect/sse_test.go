// SPDX-License-Identifier: Apache-2.0

package dialect

import "testing"

func TestFirstEvent(t *testing.T) {
	for _, c := range []struct{ stream, event, data string }{
		{"data: a\n\ndata: b\n\n", "data: a\n\n", " a"},
		{"event: x\r\ndata:a\r\n\r\nid", "event: x\r\ndata:a\r\n\r\n", "a\r"},
		{": data: a\n\n", ": data: a\n\n", ""},
		{"data: a\r\n\r", "", " a\r"},
		{"data: a", "", " a"},
		{"", "", ""},
	} {
		start, end := EventData([]byte(c.stream))
		event, data := c.stream[:EventEnd([]byte(c.stream))], c.stream[start:end]
		if event != c.event || data != c.data {
			t.Errorf("%q: event %q with data %q, want %q with %q", c.stream, event, data, c.event, c.data)
		}
	}
}
