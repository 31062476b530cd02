// SPDX-License-Identifier: Apache-2.0

package clustermetrics

import (
	"context"
	"slices"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/state/cause"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

const sampleInterval = 500 * time.Millisecond

// Values of the label "cause".
const (
	causeLeaseExpired   = "lease_expired"
	causeInstanceFailed = "instance_failed"
	causeSwitchover     = "switchover"
	causeForced         = "forced"
	causeRegrant        = "regrant"
	causeDrill          = "drill"
)

// State is the part of *fsm.Machine that Outages reads.
type State interface {
	Groups() []*pb.Group
	History(group string, limit int) []*pb.Transition
	Availability(group string) ([]*pb.AvailabilitySpan, *pb.AvailabilityCursor)
	AvailabilityCursor(group string) *pb.AvailabilityCursor
}

// Outages measures the time without a primary, and failovers. It polls, so that applying the log
// does no work for it. Polling sees outages in progress, such as a lost quorum. The history then
// adds what polling misses: short outages, and the time until a lease is known to have expired.
type Outages struct {
	state   State
	expired func(*pb.Group) bool
	current func() bool

	noPrimary *prometheus.CounterVec
	downtime  *prometheus.CounterVec
	failovers *prometheus.HistogramVec
	// groups belongs to Run.
	groups map[string]*groupOutages
}

type groupOutages struct {
	// downAt is the time of the previous sample if it found no primary, or else zero.
	downAt time.Time
	// counted is the part of the current outage that is already in the counter.
	counted time.Duration
	// seen is the newest transition that is accounted for. It is valid once tracking is true.
	seen     uint64
	tracking bool
	downtime downtime
}

// NewOutages returns metrics that advance while Run runs. expired reports whether a group's lease
// has expired, and current whether this node has caught up with the leader.
func NewOutages(groups State, expired func(*pb.Group) bool, current func() bool) *Outages {
	return &Outages{
		state: groups, expired: expired, current: current, groups: map[string]*groupOutages{},
		downtime: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "hastate_group_downtime_seconds_total",
			Help: "Downtime as in hactl availability: " +
				"the group had no primary, or one that was unreachable or failed nearly all requests. " +
				"It also grows while this node is isolated.",
		}, []string{"group"}),
		noPrimary: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "hastate_group_no_primary_seconds_total",
			Help: "Time for which the group had no serving primary, as this node saw it. " +
				"It also grows while quorum is lost or this node is isolated.",
		}, []string{"group"}),
		failovers: prometheus.NewHistogramVec(prometheus.HistogramOpts{
			Name: "hastate_group_failover_seconds",
			Help: "Time from the old primary's last sign of life until the new one served, by cause: " +
				"lease_expired, instance_failed, " +
				"switchover, forced, regrant or drill. Every node counts every failover.",
			Buckets: []float64{.1, .25, .5, 1, 2.5, 5, 10, 30, 120, 600},
		}, []string{"group", "cause"}),
	}
}

// Collectors returns the metrics, to be registered once.
func (o *Outages) Collectors() []prometheus.Collector {
	return []prometheus.Collector{o.noPrimary, o.downtime, o.failovers}
}

// Run samples the groups until ctx ends.
func (o *Outages) Run(ctx context.Context) error {
	for retry.Sleep(ctx, clock.InAligned(sampleInterval)) == nil {
		o.sample(time.Now())
	}
	return nil
}

func (o *Outages) sample(now time.Time) {
	current := o.current()
	groups := o.state.Groups()
	for _, g := range groups {
		o.sampleGroup(g, now, current)
	}
	if len(groups) == len(o.groups) {
		return
	}
	for name := range o.groups {
		if !slices.ContainsFunc(groups, func(g *pb.Group) bool { return g.GetName() == name }) {
			delete(o.groups, name)
			o.noPrimary.DeleteLabelValues(name)
			o.downtime.DeleteLabelValues(name)
			o.failovers.DeletePartialMatch(prometheus.Labels{"group": name})
		}
	}
}

func (o *Outages) sampleGroup(g *pb.Group, now time.Time, current bool) {
	name := g.GetName()
	s := o.groups[name]
	if s == nil {
		s = &groupOutages{}
		o.groups[name] = s
		// increase() would miss the first failover if the series appeared only then.
		o.noPrimary.WithLabelValues(name)
		for _, cause := range []string{
			causeLeaseExpired, causeInstanceFailed, causeSwitchover, causeForced, causeRegrant, causeDrill,
		} {
			o.failovers.WithLabelValues(name, cause)
		}
	}
	serving := g.GetPhase() == pb.GroupPhase_GROUP_PHASE_SERVING
	noPrimary := g.GetEpoch() != 0 && (!serving || o.expired(g))
	o.downtime.WithLabelValues(name).Add(s.downtime.sample(o.state, name, now, noPrimary, s.tracking))
	if !s.tracking { // A restarted node replays transitions that it must not count again.
		s.seen = g.GetTransitions()
		s.tracking = current
		if g.GetPhase() == pb.GroupPhase_GROUP_PHASE_GRANTED {
			s.seen-- // still in progress
		}
	}
	if g.GetEpoch() == 0 { // Waiting for the first primary is not an outage.
		return
	}
	if noPrimary {
		if !s.downAt.IsZero() {
			s.counted += now.Sub(s.downAt)
			o.noPrimary.WithLabelValues(name).Add(now.Sub(s.downAt).Seconds())
		}
		s.downAt = now
		return
	}
	if g.GetTransitions() > s.seen {
		o.noPrimary.WithLabelValues(name).Add(max(0, o.observe(g, s.seen)-s.counted.Seconds()))
	}
	s.seen = g.GetTransitions()
	s.downAt = time.Time{}
	s.counted = 0
}

// observe records g's transitions with a number above after, and returns their total seconds.
func (o *Outages) observe(g *pb.Group, after uint64) (total float64) {
	for _, t := range o.state.History(g.GetName(), 0) {
		if t.GetNumber() <= after ||
			t.GetNumber() > g.GetTransitions() ||
			t.GetKind() == pb.TransitionKind_TRANSITION_KIND_INITIAL {
			continue
		}
		seconds := float64(t.GetDetectMs()+t.GetGrantMs()+t.GetPromoteMs()+t.GetServeMs()) / 1000
		total += seconds
		if t.GetOutcome() == pb.TransitionOutcome_TRANSITION_OUTCOME_SERVING {
			o.failovers.WithLabelValues(g.GetName(), causeOf(t)).Observe(seconds)
		}
	}
	return total
}

// causeOf maps a transition to a fixed word. Its reason is free text and must not become a label.
func causeOf(t *pb.Transition) string {
	kind := t.GetKind()
	why := cause.OfTransition(t)
	switch {
	case why == cause.Drill:
		return causeDrill
	case why == cause.Impaired:
		return causeInstanceFailed
	case kind == pb.TransitionKind_TRANSITION_KIND_SWITCHOVER:
		return causeSwitchover
	case kind == pb.TransitionKind_TRANSITION_KIND_FORCED:
		return causeForced
	case kind == pb.TransitionKind_TRANSITION_KIND_REGRANT:
		return causeRegrant
	case why.NodeLost():
		return causeLeaseExpired
	}
	return causeInstanceFailed
}
