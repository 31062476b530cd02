// SPDX-License-Identifier: Apache-2.0

package balance

import (
	"cmp"
	"math"
	"slices"
	"time"

	"github.com/hastate/hastate/internal/engine/evidence"
)

const (
	// A median needs minSamples of the last maxSamples, none older than sampleAge.
	minSamples, maxSamples = 5, 15
	sampleAge              = 2 * time.Minute
	// latestSamples is how many of them Pace.Latest goes by.
	latestSamples = 2
	// A shorter time per token than this is noise.
	minEvent = 2 * time.Millisecond
)

// Pace is how fast a server has been recently. Zero times are unknown.
type Pace struct {
	// Event is the median time between two events of a stream.
	Event time.Duration `json:"event_ns"`
	// Token is the median time per token of generated text that is not streamed.
	Token time.Duration `json:"token_ns,omitempty"`
	// Latest is the time per token of the last two samples, whichever is less. It shows a change
	// before a median does.
	Latest time.Duration `json:"latest_ns,omitempty"`
}

// Meter measures the times of a Pace. The caller synchronizes it.
type Meter struct{ Events, Tokens Samples }

// Pace returns the result at a time.
func (m *Meter) Pace(now time.Time) Pace {
	return Pace{
		Event:  m.Events.median(now),
		Token:  m.Tokens.median(now),
		Latest: m.latest(now),
	}
}

// latest returns Pace.Latest. Streams are more exact, but once two other responses have followed the
// last one, it would hide a change.
func (m *Meter) latest(now time.Time) time.Duration {
	events := m.Events.latest(now)
	tokens := m.Tokens.latest(now)
	if events == 0 || tokens == 0 {
		return cmp.Or(events, tokens)
	}
	lastStream := m.Events[len(m.Events)-1]
	if m.Tokens[len(m.Tokens)-latestSamples].at.After(lastStream.at) {
		return tokens
	}
	return events
}

// Samples are the most recent measurements of one kind.
type Samples []sample

type sample struct {
	at    time.Time
	value time.Duration
}

// Add records a measurement.
func (s *Samples) Add(now time.Time, value time.Duration) {
	*s = append((*s)[max(0, len(*s)+1-maxSamples):], sample{now, value})
}

func (s *Samples) recent(now time.Time) (values []time.Duration) {
	for _, one := range *s {
		if now.Sub(one.at) < sampleAge {
			values = append(values, one.value)
		}
	}
	return values
}

func (s *Samples) latest(now time.Time) time.Duration {
	values := s.recent(now)
	if len(values) < latestSamples {
		return 0
	}
	return slices.Min(values[len(values)-latestSamples:])
}

func (s *Samples) median(now time.Time) time.Duration {
	values := s.recent(now)
	if len(values) < minSamples {
		return 0
	}
	slices.Sort(values)
	return max(1, values[len(values)/2])
}

// Slowdown compares a server's pace with that of the other servers.
func Slowdown(servers []Server, s Server) evidence.Slowdown {
	return evidence.Slowdown{
		Streams:   slowdown(servers, s, func(p Pace) time.Duration { return p.Event }),
		Responses: slowdown(servers, s, func(p Pace) time.Duration { return p.Token }),
	}
}

// slowdown is the median ratio of a server's time to that of its peers, or 0. A lower weight
// excuses it.
func slowdown(servers []Server, s Server, of func(Pace) time.Duration) float64 {
	const maxPeers = 16
	var ratios []float64
	for i := 0; i < len(servers) && len(ratios) < maxPeers && of(s.Pace) > 0; i++ {
		if peer := &servers[i]; peer.Node != s.Node && of(peer.Pace) > 0 {
			ratio := float64(of(s.Pace)) / float64(max(minEvent, of(peer.Pace)))
			ratios = append(ratios, ratio*min(1, s.Weight/peer.Weight))
		}
	}
	if len(ratios) == 0 {
		return 0
	}
	slices.Sort(ratios)
	return ratios[(len(ratios)-1)/2]
}

// rateWindow is the time constant of a Rate.
const rateWindow = 300 * time.Millisecond

// Rate is a moving average of events per second.
type Rate struct {
	at        time.Time
	perSecond float64
}

// Add returns the rate after one more event.
func (r Rate) Add(now time.Time) Rate { return Rate{now, r.PerSecond(now) + 1/rateWindow.Seconds()} }

// PerSecond returns the rate at a time.
func (r Rate) PerSecond(now time.Time) float64 {
	return r.perSecond * math.Exp(-now.Sub(r.at).Seconds()/rateWindow.Seconds())
}
