// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"testing"
	"time"

	"github.com/hastate/hastate/gate/internal/attempts"
)

func TestStall_CoarseCountersNeedAStream(t *testing.T) {
	for name, c := range map[string]struct{ coarse, stream, want bool }{
		"a step counter":                            {false, false, true},
		"a count of finished requests":              {true, false, false},
		"that count, and a stream that has stopped": {true, true, true},
	} {
		status := func() InstanceStatus { return InstanceStatus{Steps: 7, Coarse: c.coarse} }
		b, x, now := &localServer{Instance: Instance{Status: status}, attempts: &attemptTable{}}, &exchange{}, time.Now()
		x.RunsModel, x.Streams = true, c.stream
		x.answered.Store(c.stream)
		a := &liveAttempt{Request: x}
		a.Start(t.Context(), attempts.Balanced)
		a.BeginWait(now)
		b.observeWork([]*liveAttempt{a}, now)
		b.observeWork([]*liveAttempt{a}, now.Add(time.Minute))
		if got := b.stalled(now.Add(time.Minute), status(), 0); got != c.want {
			t.Errorf("%s: stalled %v", name, got)
		}
	}
}
