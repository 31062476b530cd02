// SPDX-License-Identifier: Apache-2.0

package rollout_test

import (
	"strings"
	"testing"

	"github.com/hastate/hastate/internal/primary/rollout"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

func TestNext_ErrorsOfABakingStandby(t *testing.T) {
	w := open(t, 3)
	w.start(&pb.RolloutPlan{MaxErrorPermille: 10, BakeMs: 60_000})
	for rollout.Instance(w.rollout(), "n2").GetState() != pb.RolloutInstanceState_ROLLOUT_INSTANCE_STATE_PASSED {
		if _, more := w.step(); !more {
			w.pass()
		}
	}
	for name, c := range map[string]struct {
		node             string
		failed, baseline uint64
		want             string
	}{
		"within the limit":        {"n2", 10, 0, "baking"},
		"above the limit":         {"n2", 11, 0, "n2 failed 11 of 1000 requests"},
		"as the previous version": {"n2", 60, 50, "baking"},
		"worse than that":         {"n2", 61, 50, "previous version, which failed 50 of 1000"},
		"not upgraded yet":        {"n3", 500, 0, "baking"},
	} {
		v := w.view()
		v.StandbyTraffic, v.Baseline = map[string]rollout.Traffic{
			c.node: {Requests: 1000, Failed: c.failed},
		}, rollout.Traffic{Requests: 1000, Failed: c.baseline}
		d := rollout.Next(v)
		if !strings.Contains(d.Reason, c.want) || (d.Step == rollout.GoBack) == (c.want == "baking") {
			t.Errorf("%s: %v", name, d)
		}
	}
}
