// SPDX-License-Identifier: Apache-2.0

package watchdog

import (
	"testing"
	"time"

	"github.com/hastate/hastate/instance"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

const (
	ready  = pb.InstanceState_INSTANCE_STATE_READY
	down   = pb.InstanceState_INSTANCE_STATE_DOWN
	failed = pb.InstanceState_INSTANCE_STATE_FAILED
)

func TestKillsPrimary(t *testing.T) {
	for name, c := range map[string]struct {
		status instance.Status
		want   bool
	}{
		"failed":                  {instance.Status{State: failed}, true},
		"its port is closed":      {instance.Status{State: down, Cause: "refused"}, true},
		"silent":                  {instance.Status{State: down, Cause: "silent", Silent: time.Minute}, false},
		"ready with a lost lease": {instance.Status{State: ready}, false},
	} {
		if got := KillsPrimary(c.status); got != c.want {
			t.Errorf("%s: got %v", name, got)
		}
	}
}

func TestCheck(t *testing.T) {
	const never = time.Duration(-1)
	silent := instance.Status{State: down, Cause: "silent", Silent: 15 * time.Second}
	for name, c := range map[string]struct {
		status   instance.Status
		prefill  time.Duration
		starting bool
		loadsFor time.Duration
		want     time.Duration
	}{
		"a failed standby":         {status: instance.Status{State: failed, Role: pb.Role_ROLE_STANDBY}},
		"a failed primary":         {status: instance.Status{State: failed, Role: pb.Role_ROLE_PRIMARY}, want: never},
		"silent":                   {status: silent, want: 106 * time.Second},
		"silent with long prompts": {status: silent, prefill: 10 * time.Minute, want: 586 * time.Second},
		"silent while it starts":   {status: silent, starting: true, want: never},
		"silent while it loads":    {status: silent, loadsFor: 5 * time.Minute, want: 7 * time.Minute},
		"its port is closed":       {status: instance.Status{State: down, Cause: "refused"}, want: 121 * time.Second},
	} {
		dog := New(instance.Config{Stall: instance.Stall{Prefill: c.prefill}})
		began := time.Unix(1000, 0)
		if !c.starting {
			dog.Check(began, instance.Status{State: ready}, false)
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
