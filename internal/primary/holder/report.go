// SPDX-License-Identifier: Apache-2.0

package holder

import (
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/internal/base/retry"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// The pace of reports to the log.
const (
	// reportEvery bounds reports of changes, but those to and from READY.
	reportEvery = 50 * time.Millisecond
	// reasonEvery bounds reports of which only the text is new.
	reasonEvery = time.Second
	// checkEvery is how often the log is compared with what was reported.
	checkEvery = time.Second
)

// reporter decides when the instance's record is written to the log. Like the
// machine it is pure.
type reporter struct {
	// want is how the instance stands, nil before it is known.
	want *pb.Instance
	// there is what the log is known to have, nil if unknown.
	there *pb.Instance
	// sent is under way; nil if nothing is.
	sent   *pb.Instance
	sentAt clock.Instant
	// tries counts failures in a row, notBefore ends their back-off.
	tries     int
	notBefore clock.Instant
	nextCheck clock.Instant
}

// at is when want is to be sent; never if nothing is to be.
func (r *reporter) at() clock.Instant {
	if r.want == nil || r.sent != nil {
		return never
	}
	switch pace := reportPace(r.want, r.there); pace {
	case nothingNew:
		return never
	case 0:
		return r.notBefore
	default:
		return max(r.notBefore, r.sentAt.Add(pace))
	}
}

// nothingNew is the pace of what need not be sent.
const nothingNew time.Duration = -1

// reportPace is how long after the last report a record is sent in place of the one that is there.
func reportPace(want, there *pb.Instance) time.Duration {
	switch {
	case there == nil:
		return 0
	case proto.Equal(want, there):
		return nothingNew
	case ready(there) != ready(want):
		return 0
	}
	alike := proto.Clone(want).(*pb.Instance)
	alike.Reason = there.GetReason()
	if proto.Equal(alike, there) {
		return reasonEvery
	}
	return reportEvery
}

// due returns what is to be sent now, nil if nothing is.
func (r *reporter) due(now clock.Instant) *pb.Instance {
	if now < r.at() || r.want == nil {
		return nil
	}
	r.sent = r.want
	r.sentAt = now
	return r.sent
}

// done goes on after a report.
func (r *reporter) done(now clock.Instant, ok bool) {
	if !ok {
		r.sent = nil
		r.notBefore = now.Add(retry.Delay(r.tries, firstRetry, lastRetry))
		r.tries++
		return
	}
	r.there = r.sent
	r.sent = nil
	r.tries = 0
	r.notBefore = 0
	r.nextCheck = now.Add(checkEvery)
}

// check compares with what the log had at an instant: a report of unknown outcome may
// have overtaken a newer one, and somebody may have removed the record. found may be nil.
func (r *reporter) check(at clock.Instant, found *pb.Instance) {
	if r.there == nil || r.sent != nil || at < r.nextCheck {
		return
	}
	r.nextCheck = at.Add(checkEvery)
	if found == nil {
		r.there = nil
		return
	}
	found = proto.Clone(found).(*pb.Instance)
	found.Revision = 0
	r.there = found
}

func ready(i *pb.Instance) bool { return i.GetState() == pb.InstanceState_INSTANCE_STATE_READY }
