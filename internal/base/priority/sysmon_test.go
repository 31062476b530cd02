// SPDX-License-Identifier: Apache-2.0

//go:build linux

package priority

import (
	"os"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hastate/hastate/internal/testutil/wait"
)

func TestThrottleSysmon(t *testing.T) {
	ids := threadIDs()
	for _, id := range []string{ids[0], ids[2]} { // as if they had inherited it
		if err := os.WriteFile(slackFile(id), []byte(sysmonSlack), 0); err != nil {
			t.Skipf("it needs CAP_SYS_NICE: %v", err)
		}
	}
	throttled := func() []string {
		return slices.DeleteFunc(slices.Clone(ids), func(id string) bool {
			slack, _ := os.ReadFile(slackFile(id))
			return string(slack) != sysmonSlack
		})
	}
	synctest.Test(t, func(t *testing.T) {
		stop := ThrottleSysmon()
		wait.Elapse(5 * time.Second)
		if got := throttled(); !slices.Equal(got, ids[1:2]) {
			t.Errorf("threads %v are throttled, want only %s", got, ids[1])
		}
		stop()
		if got := throttled(); len(got) > 0 {
			t.Errorf("threads %v are throttled after stop", got)
		}
	})
}
