// SPDX-License-Identifier: Apache-2.0

package input

import (
	"strings"
	"testing"

	"github.com/hastate/hastate"
)

func TestRecordText(t *testing.T) {
	long := "no\nanswer" + strings.Repeat("ä", hastate.MaxTextBytes)
	got := RecordText(long)
	if len(got) > hastate.MaxTextBytes || !strings.HasPrefix(got, "no answerä") || !strings.HasSuffix(got, "ä…") {
		t.Errorf("%d bytes: %q", len(got), got)
	}
	if got := RecordText("no\xff answer"); got != "no answer" {
		t.Errorf("a short text became %q", got)
	}
}
