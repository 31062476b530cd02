// SPDX-License-Identifier: Apache-2.0

package availability

import (
	"cmp"
	"slices"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// interval is [Start, End) in Unix milliseconds.
type interval struct {
	Start int64 `json:"start"`
	End   int64 `json:"end"`
}

func intervalOf(span *pb.AvailabilitySpan) interval {
	return interval{span.GetStartUnixMs(), span.GetEndUnixMs()}
}

func (i interval) length() int64 { return max(0, i.End-i.Start) }

// within returns the part of i that is in other. It may have no length.
func (i interval) within(other interval) interval {
	return interval{max(i.Start, other.Start), min(i.End, other.End)}
}

// without returns the parts of i that are in none of the others, in order.
func (i interval) without(others []interval) (parts []interval) {
	byStart := func(a, b interval) int { return cmp.Compare(a.Start, b.Start) }
	rest := i
	for _, other := range slices.SortedFunc(slices.Values(others), byStart) {
		if other.within(rest).length() == 0 {
			continue
		}
		if other.Start > rest.Start {
			parts = append(parts, interval{rest.Start, other.Start})
		}
		rest.Start = other.End
	}
	if rest.length() > 0 {
		parts = append(parts, rest)
	}
	return parts
}

func totalLength(intervals []interval) (sum int64) {
	for _, i := range intervals {
		sum += i.length()
	}
	return sum
}
