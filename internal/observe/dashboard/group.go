// SPDX-License-Identifier: Apache-2.0

package dashboard

import (
	"context"
	"errors"
	"time"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/client"
	"github.com/hastate/hastate/internal/observe/describe"
	"github.com/hastate/hastate/internal/state/cause"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

const (
	timelineLimit    = 10
	availabilityDays = 30
	// minBar is the least height of a day's bar in percent, so that a short record is visible.
	minBar = 20

	errNoGroup notice = "The cluster has no group yet."
)

// transitionView has no Transition if it shows an outage that none ended.
type transitionView struct {
	*pb.Transition
	At     int64
	Level  string
	Took   uint64
	Outage *pb.Outage
	Phases []phaseView
}

// phaseView is a segment of a bar. Start and Width are percentages of the longest transition.
type phaseView struct {
	Name  string
	Ms    uint64
	Start float64
	Width float64
}

// timeline reads locally, because history matters most when there is no quorum.
func (s *Server) timeline(ctx context.Context, group string) (any, error) {
	if group == "" {
		return nil, errNoGroup
	}
	resp, err := call(ctx, s.nodes.client(), client.Repeatable, pb.NewGroupServiceClient, pb.GroupServiceClient.History,
		&pb.HistoryRequest{Group: group, Limit: timelineLimit, Level: pb.ReadLevel_READ_LEVEL_LOCAL})
	return newTimeline(resp), err
}

func (s *Server) serverEvents(ctx context.Context, group string) (any, error) {
	if group == "" {
		return nil, errNoGroup
	}
	resp, err := call(ctx, s.nodes.client(), client.Repeatable, pb.NewGroupServiceClient, pb.GroupServiceClient.History,
		&pb.HistoryRequest{
			Group:      group,
			Limit:      timelineLimit,
			Level:      pb.ReadLevel_READ_LEVEL_LOCAL,
			AskOthers:  true,
			WithOutput: true,
		})
	return resp.GetServerEvents(), err
}

func newTimeline(resp *pb.HistoryResponse) []transitionView {
	events := describe.Events(resp, timelineLimit)
	views := make([]transitionView, len(events))
	longest := uint64(1)
	for i, e := range events {
		tr := e.Transition
		v := transitionView{Transition: tr, At: e.UnixMs(), Outage: e.Outage, Level: warning, Phases: []phaseView{
			{Name: "detect", Ms: tr.GetDetectMs()},
			{Name: "grant", Ms: tr.GetGrantMs()},
			{Name: "promote", Ms: tr.GetPromoteMs()},
			{Name: "serve", Ms: tr.GetServeMs()},
		}}
		switch {
		case tr.GetOutcome() == pb.TransitionOutcome_TRANSITION_OUTCOME_FAILED,
			e.Outage.GetOngoing() && !e.Outage.GetPlanned():
			v.Level = bad
		case cause.OfTransition(tr) == cause.Impaired: // a switchover, but not a planned one
		case tr.GetKind() == pb.TransitionKind_TRANSITION_KIND_SWITCHOVER, cause.OfTransition(tr) == cause.Drill:
			v.Level = planned
		case tr.GetKind() == pb.TransitionKind_TRANSITION_KIND_INITIAL:
			v.Level = unknown
		}
		v.Took = describe.Downtime(tr, v.Outage)
		views[i] = v
		longest = max(longest, describe.Downtime(tr, nil))
	}
	for _, v := range views {
		start := 0.0
		for i := range v.Phases {
			p := &v.Phases[i]
			p.Start = start
			p.Width = 100 * float64(p.Ms) / float64(longest)
			start += p.Width
		}
	}
	return views
}

type rolloutView struct {
	*pb.GetRolloutResponse
	Phase string
	Why   string
	Level string
}

func (s *Server) rollout(ctx context.Context, group string) (any, error) {
	if group == "" {
		return nil, errNoGroup
	}
	resp, err := call(
		ctx,
		s.nodes.client(),
		client.Repeatable,
		pb.NewModelServiceClient,
		pb.ModelServiceClient.GetRollout,
		&pb.GetRolloutRequest{Group: group},
	)
	v := rolloutView{GetRolloutResponse: resp, Level: planned}
	v.Phase, v.Why = describe.Rollout(resp)
	switch resp.GetRollout().GetPhase() {
	case pb.RolloutPhase_ROLLOUT_PHASE_DONE:
		v.Level = good
	case pb.RolloutPhase_ROLLOUT_PHASE_ROLLING_BACK, pb.RolloutPhase_ROLLOUT_PHASE_ROLLED_BACK:
		v.Level = warning
	case pb.RolloutPhase_ROLLOUT_PHASE_FAILED:
		v.Level = bad
	}
	return v, err
}

type availabilityView struct {
	*pb.GetAvailabilityResponse
	Bars []dayView
}

type dayView struct {
	*pb.AvailabilityDay
	Level string
	// Height is the percentage of the day that has a record.
	Height uint64
}

func (s *Server) availability(ctx context.Context, group string) (any, error) {
	if group == "" {
		return nil, errNoGroup
	}
	since := time.Now().Truncate(day).Add(-(availabilityDays - 1) * day)
	resp, err := call(
		ctx,
		s.nodes.client(),
		client.Repeatable,
		pb.NewAvailabilityServiceClient,
		pb.AvailabilityServiceClient.GetAvailability,
		&pb.GetAvailabilityRequest{Group: group, SinceUnixMs: since.UnixMilli(), Level: pb.ReadLevel_READ_LEVEL_LOCAL},
	)
	if errors.Is(err, hastate.ErrPrecondition) {
		return nil, notice(hastate.Reason(err))
	}
	return newAvailabilityView(resp), err
}

// newAvailabilityView shows what the clients had: the pool of a balanced group, or else its primary.
func newAvailabilityView(resp *pb.GetAvailabilityResponse) availabilityView {
	if pool := resp.GetPool(); pool != nil {
		resp.Totals = pool.GetTotals()
		resp.Days = pool.GetDays()
		resp.MttrMs = 0 // it is the primary's
	}
	v := availabilityView{GetAvailabilityResponse: resp}
	for _, d := range resp.GetDays() {
		v.Bars = append(v.Bars, newDayView(d))
	}
	return v
}

func newDayView(d *pb.AvailabilityDay) dayView {
	t := d.GetTotals()
	recorded := t.GetUpMs() + t.GetPlannedDownMs() + t.GetUnplannedDownMs()
	if recorded == 0 {
		return dayView{AvailabilityDay: d, Level: unknown}
	}
	v := dayView{AvailabilityDay: d, Level: good, Height: max(minBar, 100*recorded/(recorded+t.GetUnknownMs()))}
	switch {
	case t.GetUnplannedDownMs() > 0:
		v.Level = warning
	case t.GetPlannedDownMs() > 0:
		v.Level = planned
	}
	return v
}
