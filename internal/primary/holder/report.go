// SPDX-License-Identifier: Apache-2.0

package holder

import (
	"context"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/internal/base/input"
	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/state/feature"
	"github.com/hastate/hastate/internal/status/condition"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// The pace of reports to the log.
const (
	// reportEvery is the least time between two reports. A change to or from READY does not wait.
	reportEvery = 50 * time.Millisecond
	// reasonEvery is the least time before a report that changes only the reason.
	reasonEvery = time.Second
	// checkEvery is how often the log's record is compared with what was reported.
	checkEvery = time.Second
)

// reporter decides when the instance's record is written to the log. Like the machine, it is pure.
type reporter struct {
	// want is the record that the log should have, or nil before the instance's first status.
	want *pb.Instance
	// stored is the record that the log is known to have, or nil if that is unknown.
	stored *pb.Instance
	// inFlight is the record that is being proposed, or nil.
	inFlight *pb.Instance
	sentAt   clock.Instant
	// tries counts the failed reports in a row.
	tries int
	// notBefore is the end of the back-off after them.
	notBefore clock.Instant
	nextCheck clock.Instant
}

// nextAt returns when the next report is due, or never.
func (r *reporter) nextAt() clock.Instant {
	if r.want == nil || r.inFlight != nil {
		return never
	}
	switch delay := reportDelay(r.want, r.stored); delay {
	case nothingNew:
		return never
	case 0:
		return r.notBefore
	default:
		return max(r.notBefore, r.sentAt.Add(delay))
	}
}

// nothingNew is the result of reportDelay for a record that need not be sent.
const nothingNew time.Duration = -1

// reportDelay returns how long after the last report want may be sent to replace stored, or
// nothingNew if they are equal. There is no delay if the log's record is unknown (stored is nil),
// or for a change to or from READY.
func reportDelay(want, stored *pb.Instance) time.Duration {
	switch {
	case stored == nil:
		return 0
	case proto.Equal(want, stored):
		return nothingNew
	case ready(stored) != ready(want):
		return 0
	}
	// A change of only the reason can wait longer.
	withOldReason := proto.Clone(want).(*pb.Instance)
	withOldReason.Reason = stored.GetReason()
	if proto.Equal(withOldReason, stored) {
		return reasonEvery
	}
	return reportEvery
}

// due returns the record to send now and marks it as in flight. It returns nil if none is due.
func (r *reporter) due(now clock.Instant) *pb.Instance {
	if now < r.nextAt() || r.want == nil {
		return nil
	}
	r.inFlight = r.want
	r.sentAt = now
	return r.inFlight
}

// done records the result of the report in flight.
func (r *reporter) done(now clock.Instant, ok bool) {
	if !ok {
		r.inFlight = nil
		r.notBefore = now.Add(retry.Delay(r.tries, firstRetry, lastRetry))
		r.tries++
		return
	}
	r.stored = r.inFlight
	r.inFlight = nil
	r.tries = 0
	r.notBefore = 0
	r.nextCheck = now.Add(checkEvery)
}

// check corrects r.stored from time to time with found, the record that the state had at the given
// instant, or nil if it had none. The two can differ: an old report may have committed after a
// newer one, or the record may have been removed.
func (r *reporter) check(at clock.Instant, found *pb.Instance) {
	reportComing := r.stored == nil || r.inFlight != nil
	if reportComing || at < r.nextCheck {
		return
	}
	r.nextCheck = at.Add(checkEvery)
	if found == nil {
		r.stored = nil
		return
	}
	found = proto.Clone(found).(*pb.Instance)
	found.Revision = 0 // the log sets it, so r.want has none to compare
	r.stored = found
}

func ready(record *pb.Instance) bool {
	return record.GetState() == pb.InstanceState_INSTANCE_STATE_READY
}

// evReported is the result of a report of the instance's record. It is for the reporter alone.
type evReported struct{ ok bool }

func (evReported) apply(*machine, clock.Instant) {}

// reportDue writes the instance's record to the log if that is due.
func (l *loop) reportDue() {
	record := l.report.due(l.cfg.Clock.Now())
	if record == nil {
		return
	}
	l.background(reportTimeout, func(ctx context.Context) event {
		report := &pb.ReportInstance{Instance: record}
		result, err := l.cfg.Proposer.Propose(ctx, &pb.Command{Op: &pb.Command_ReportInstance{ReportInstance: report}})
		return evReported{ok: err == nil && result.GetCode() == pb.ResultCode_RESULT_CODE_OK}
	})
}

// instanceRecord returns the record that the log should have of the instance, or nil before its
// first status.
func (l *loop) instanceRecord() *pb.Instance {
	m := l.machine
	if !m.known {
		return nil
	}
	engine := m.info.Engine
	if m.info.EngineVersion != "" {
		engine += " " + m.info.EngineVersion
	}
	state := m.status.State
	if state == pb.InstanceState_INSTANCE_STATE_UNSPECIFIED {
		state = pb.InstanceState_INSTANCE_STATE_DOWN
	}

	// What the holder knows against the instance takes precedence over the instance's own reason.
	code := m.status.Code
	reason := m.status.Reason
	if why := m.whyLacksModel(); why != "" {
		code = m.loadFailure.code
		reason = why
	}
	if why := m.whyUnable(); why != "" {
		code = condition.None
		reason = why
	}
	if why := m.whyUnfenced(); why != "" && state == pb.InstanceState_INSTANCE_STATE_READY {
		code = condition.Unfenced
		reason = why
	}

	record := &pb.Instance{
		Group:   l.cfg.Group,
		NodeId:  l.cfg.NodeID,
		Address: l.cfg.Address,
		State:   state,
		Reason:  input.RecordText(reason),
		Model:   sanitizeModel(m.status.Model),
		Tags:    l.cfg.Tags,
		Engine:  input.RecordText(engine),
	}
	// The log refuses these fields until the cluster has raised its level.
	if l.cfg.FeatureLevel == nil || l.cfg.FeatureLevel() >= feature.Level4 {
		record.Code = code.Field()
		record.SpareState = m.status.SpareState
	}
	return proto.Clone(record).(*pb.Instance)
}
