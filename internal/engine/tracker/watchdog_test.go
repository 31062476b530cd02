// SPDX-License-Identifier: Apache-2.0

package tracker

import (
	"testing"
	"time"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

func TestKillsPrimary(t *testing.T) {
	for name, c := range map[string]struct {
		status Status
		want   bool
	}{
		"failed":                  {Status{State: failed}, true},
		"its port is closed":      {Status{State: down, Cause: "refused"}, true},
		"silent":                  {Status{State: down, Cause: "silent", Silent: time.Minute}, false},
		"ready with a lost lease": {Status{State: ready}, false},
	} {
		if got := KillsPrimary(c.status.State, c.status.Cause); got != c.want {
			t.Errorf("%s: got %v", name, got)
		}
	}
}

func TestCheck(t *testing.T) {
	const never = time.Duration(-1)
	silent := Status{State: down, Cause: "silent", Silent: 15 * time.Second}
	for name, c := range map[string]struct {
		status   Status
		prefill  time.Duration
		starting bool
		loadsFor time.Duration
		want     time.Duration
	}{
		"a failed standby":         {status: Status{State: failed, Role: pb.Role_ROLE_STANDBY}},
		"a failed primary":         {status: Status{State: failed, Role: pb.Role_ROLE_PRIMARY}, want: never},
		"silent":                   {status: silent, want: 286 * time.Second},
		"silent with long prompts": {status: silent, prefill: 10 * time.Minute, want: 586 * time.Second},
		"silent while it starts":   {status: silent, starting: true, want: never},
		"silent while it loads":    {status: silent, loadsFor: 5 * time.Minute, want: 10 * time.Minute},
		"its port is closed":       {status: Status{State: down, Cause: "refused"}, want: 61 * time.Second},
	} {
		dog := NewWatchdog(c.prefill)
		began := time.Unix(1000, 0)
		if !c.starting {
			dog.Check(began, Status{State: ready}, false)
		}

		got := never
		for elapsed := time.Duration(0); elapsed < time.Hour && got == never; elapsed += time.Second {
			if dog.Check(began.Add(elapsed), c.status, elapsed < c.loadsFor) != "" {
				got = elapsed
			}
		}
		if got != c.want {
			t.Errorf("%s: killed after %v, want %v", name, got, c.want)
		}
	}
}
