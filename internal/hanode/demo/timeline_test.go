// SPDX-License-Identifier: Apache-2.0

package demo

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hastate/hastate/internal/testutil/wait"
)

func TestTimeline_PrintsAtOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var out strings.Builder
		line := &timeline{out: &out}
		line.event("before the fault")
		line.token("One")
		line.fault("kill %s", "n1")
		wait.Elapse(time.Second)
		line.event("n2 is primary")
		line.token(" two\x1b")
		want := "            > One\n     +0 ms  kill n1\n  +1000 ms  n2 is primary\n            > two\n"
		if out.String() != want {
			t.Errorf("got\n%s\nwant\n%s", &out, want)
		}
	})
}
