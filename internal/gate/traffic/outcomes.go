// SPDX-License-Identifier: Apache-2.0

package traffic

import (
	"cmp"
	"slices"
	"strings"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// The outcomes of a request.
const (
	Served    = "served"
	Failed    = "failed"
	Refused   = "refused"
	Abandoned = "abandoned"
)

// The reasons for the outcomes. docs/monitoring.md describes them.
const (
	FailedAtGate   = "gate"
	FailedAtServer = "server"
	FailedCut      = "cut"

	RefusedKey       = "key"
	RefusedForbidden = "forbidden"
	RefusedNotFound  = "not_found"
	RefusedTooLarge  = "too_large"
	RefusedLimit     = "limit"
	RefusedOverload  = "overload"
	RefusedInvalid   = "invalid"

	AbandonedTimeout  = "timeout"
	AbandonedCanceled = "canceled"
)

// MaxOutcomeRows bounds pb.GateTraffic.Outcomes. The rows with the fewest requests are left out.
const MaxOutcomeRows = 256

// Ending says whose request it was, and how it ended. A client cannot make up any of the values.
type Ending struct {
	// Group is empty if the request ended before it had one.
	Group string
	// Key is the name of the client's API key, and empty without a valid one.
	Key     string
	Outcome string
	// Reason is empty for a served request.
	Reason string
}

// recentEnding is a key of Meter.endings.
type recentEnding struct {
	Ending
	isWork bool
}

// CountEnding records how a client's request ended. isWork is false for the likes of model lists,
// which say nothing about whether a model serves.
func (m *Meter) CountEnding(ending Ending, isWork bool) {
	key := recentEnding{ending, isWork}
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.endings == nil {
		m.endings = map[recentEnding]*Recent{}
	}
	if m.endings[key] == nil {
		if len(m.endings) >= maxSeries {
			return
		}
		m.endings[key] = new(Recent)
	}
	m.endings[key].Add()
}

// addEndings adds the endings of the last minute to t. It needs mu.
func (m *Meter) addEndings(t *pb.GateTraffic) {
	groupOf := func(name string) *pb.GroupTraffic {
		if t.ByGroup[name] == nil {
			t.ByGroup[name] = &pb.GroupTraffic{Requests: &pb.RequestCounts{}}
		}
		return t.ByGroup[name]
	}
	for ending, recent := range m.endings {
		count := recent.Sum()
		if count == 0 {
			delete(m.endings, ending)
			continue
		}
		group := strings.ToValidUTF8(ending.Group, "?")
		switch ending.Outcome {
		case Refused:
			t.Refused += count
			groupOf(group).Refused += count
		case Abandoned:
			t.Abandoned += count
			groupOf(group).Abandoned += count
		}
		if ending.isWork {
			t.Outcomes = append(t.Outcomes, &pb.OutcomeCount{
				Group:   group,
				Key:     strings.ToValidUTF8(ending.Key, "?"),
				Outcome: ending.Outcome,
				Reason:  ending.Reason,
				Count:   count,

				LatestAgoSeconds: recent.LatestAgo(),
			})
		}
	}
	slices.SortFunc(t.Outcomes, func(a, b *pb.OutcomeCount) int { return cmp.Compare(b.GetCount(), a.GetCount()) })
	t.Outcomes = t.Outcomes[:min(len(t.Outcomes), MaxOutcomeRows)]
}
