// SPDX-License-Identifier: Apache-2.0

package clustermetrics

import (
	"time"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// downtime follows the availability record of one group. It polls an outage in progress, which the
// record lacks without a quorum, and adds the rest of its recorded length once it has ended.
type downtime struct {
	// downAt is the time of the previous sample if the group was down, or else zero.
	downAt time.Time
	// counted is the polled part of the current outage, in seconds.
	counted float64
	// endedUnixMs is the last sample that found the group down.
	endedUnixMs int64
	// seen is the number of the newest span that is accounted for.
	seen uint64
}

// sample returns the seconds of downtime to add. tracking is false while the node replays its log.
func (d *downtime) sample(state State, group string, now time.Time, noPrimary, tracking bool) (seconds float64) {
	cursor := state.AvailabilityCursor(group)
	if !tracking {
		d.seen = cursor.GetRecent()
	}
	if noPrimary || cursor.GetCause() != pb.OutageCause_OUTAGE_CAUSE_UNSPECIFIED {
		if !d.downAt.IsZero() {
			seconds = now.Sub(d.downAt).Seconds()
		}
		d.counted += seconds
		d.endedUnixMs = now.UnixMilli()
		d.downAt = now
		return seconds
	}
	d.downAt = (time.Time{})
	if cursor.GetSeenUnixMs() < d.endedUnixMs { // the record has yet to catch up
		return 0
	}
	if cursor.GetRecent() > d.seen {
		var spans []*pb.AvailabilitySpan
		spans, cursor = state.Availability(group)
		stored := uint64(len(spans))
		for _, span := range spans[stored-min(stored, cursor.GetRecent()-d.seen):] {
			for _, down := range span.GetDown() {
				seconds += float64(down.GetDownMs()) / 1000
			}
		}
	}
	seconds = max(0, seconds-d.counted)
	*d = downtime{seen: cursor.GetRecent()}
	return seconds
}
