// SPDX-License-Identifier: Apache-2.0

package serverlog

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hastate/hastate/internal/testutil/wait"
)

func TestLog_HasOneEventForEachIncident(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log Log
		log.Started()
		log.OutOfService("loading")
		log.InService()

		log.OutOfService("stalled")
		log.OutOfService("stalled")
		wait.Elapse(time.Second)
		log.InService()

		log.OutOfService("exit code 1")
		log.Crashed("exit code 1 (ValueError)", nil, true)
		log.InService() // out of date
		wait.Elapse(time.Minute)
		log.Started()
		log.InService()
		wait.Elapse(time.Second)

		var got []string
		for _, e := range log.Events("chat", "n1") {
			got = append(got, fmt.Sprint(e.GetKind(), " ", e.GetReason(), " ", e.GetReturnedUnixMs()-e.GetUnixMs()))
		}
		if !slices.Equal(got, []string{"removed stalled 1000", "crashed exit code 1 (ValueError) 60000"}) {
			t.Errorf("events: %q", got)
		}
		if uptime := log.Uptime("chat", "n1"); uptime.GetRestarts() != 1 || uptime.GetUptimeMs() != 1000 {
			t.Errorf("uptime: %v", uptime)
		}
	})
}

func TestProblem_IsThreeCrashesInAnHour(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log Log
		for range MaxEvents {
			log.Stopped("a rollout")
			log.Crashed("no such file", nil, false)
		}
		for i := range 3 {
			if problem := log.Problems("chat", "n1"); problem != nil {
				t.Errorf("after %d crashes: %s", i, problem)
			}
			wait.Elapse(20 * time.Minute)
			log.Crashed("exit code 1", nil, true)
		}
		if got := log.Problems("chat", "n1"); len(got) != 1 || !strings.Contains(got[0].Evidence, "crashed 3 times") {
			t.Errorf("after 3 crashes: %q", got)
		}
		wait.Elapse(20 * time.Minute)
		if problem := log.Problems("chat", "n1"); problem != nil {
			t.Errorf("an hour after the first crash: %s", problem)
		}
		if events := len(log.History().Events); events != MaxEvents {
			t.Errorf("%d events are kept", events)
		}
	})
}

// The texts are what releases pass on in a reload: do not change them.
func TestAdopt(t *testing.T) {
	const withCrash = `{"Starts":2,"UpSince":"2020-01-01T00:00:01Z","Events":[` +
		`{"At":"2020-01-01T00:00:00Z","Kind":"crashed","Reason":"exit code 1","Returned":"2020-01-01T00:00:09Z"}]}`
	for text, crashes := range map[string]int{`{"Starts":1,"UpSince":"2020-01-01T00:00:01Z"}`: 0, withCrash: 1} {
		var history History
		if err := json.Unmarshal([]byte(text), &history); err != nil {
			t.Fatal(err)
		}
		var log Log
		log.Adopt(history)
		uptime := log.Uptime("chat", "n1")
		if int(uptime.GetRestarts()) != crashes || uptime.GetUptimeMs() == 0 || len(log.History().Events) != crashes {
			t.Errorf("%s: %v", text, uptime)
		}
	}
}
