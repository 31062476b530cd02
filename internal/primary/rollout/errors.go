// SPDX-License-Identifier: Apache-2.0

package rollout

import "fmt"

// permille is the rate of errors. A few requests prove little, so they count as enoughRequests.
func (t Traffic) permille() uint64 { return t.Failed * 1000 / max(t.Requests, enoughRequests) }

// tooManyErrors names an instance with the target whose errors exceed the baseline's by more than
// the plan allows.
func (l *look) tooManyErrors() string {
	limit := uint64(l.Rollout.GetPlan().GetMaxErrorPermille())
	if limit == 0 {
		return ""
	}
	for _, c := range l.Instances {
		t := l.StandbyTraffic[c.NodeID]
		if l.primary != nil && c.NodeID == l.primary.NodeID {
			t = l.Traffic
		}
		if c.ModelDigest != l.goal || t.Failed*1000 <= (limit+l.Baseline.permille())*max(t.Requests, enoughRequests) {
			continue
		}
		why := fmt.Sprintf("%s failed %d of %d requests, the limit is %d per 1000",
			c.NodeID, t.Failed, t.Requests, limit)
		if l.Baseline.Failed > 0 {
			why += fmt.Sprintf(" above the previous version, which failed %d of %d",
				l.Baseline.Failed, l.Baseline.Requests)
		}
		return why
	}
	return ""
}
