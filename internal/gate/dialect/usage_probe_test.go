// SPDX-License-Identifier: Apache-2.0

package dialect

import (
	"testing"
)

func TestProbeRequest_KeepsItsBytes(t *testing.T) {
	for isChat, want := range map[bool]string{
		true:  `{"max_tokens":1,"messages":[{"content":"Hello","role":"user"}],"model":"m","stream":true}`,
		false: `{"max_tokens":1,"model":"m","prompt":"Hello","stream":true}`,
	} {
		if got := string(UsageProbeRequest("m", isChat)); got != want+"\n" {
			t.Errorf("got %q", got)
		}
	}
}
