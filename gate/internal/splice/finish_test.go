// SPDX-License-Identifier: Apache-2.0

package splice

import (
	"testing"

	"github.com/hastate/hastate/gate/internal/dialect"
)

// A completed message ends a response only if no more output follows it.
func TestEnd_OutputAfterCompletedMessage(t *testing.T) {
	events := []struct {
		data  string
		whole bool
	}{
		{`{"type":"response.output_item.added","item":{"type":"message","id":"a"}}`, false},
		{`{"type":"response.output_text.delta","item_id":"a","delta":"Let me see."}`, false},
		{`{"type":"response.output_item.done","item":{"type":"message","id":"a","status":"completed"}}`, true},
		{`{"type":"response.output_item.added","item":{"type":"message","id":"b"}}`, false},
		{`{"type":"response.output_text.delta","item_id":"b","delta":"It is"}`, false},
		{`{"type":"response.output_item.done","item":{"type":"message","id":"b","status":"completed"}}`, true},
	}
	var sent string
	for _, e := range events {
		sent += "data: " + e.data + "\n\n"
		s := New(dialect.Responses.Parse([]byte(`{"input":"hi"}`)), Policy{})
		if _, err := s.Feed([]byte(sent)); err != nil {
			t.Fatal(err)
		}
		if _, whole := s.End(false); whole != e.whole {
			t.Errorf("cut after %s: whole is %v", e.data, whole)
		}
	}
}
