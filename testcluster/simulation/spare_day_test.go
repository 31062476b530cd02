// SPDX-License-Identifier: Apache-2.0

package simulation

import (
	"math"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/hastate/hastate/internal/primary/spare"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// dayModel is a group with one server, random arrivals, and a spare on a GPU that it shares.
type dayModel struct {
	policy spare.Policy
	self   *pb.Spare
	// requests has the seconds that each still needs. The first ones run.
	requests []int
	readyAt  int
}

// A day in steps of a second, with the real decisions and a queue in place of gates.
func TestSpare_DoesNotFlapInADayAtCapacity(t *testing.T) {
	const day, slots, meanLength = 24 * 3600, 8, 20
	shortest, most := day, 0
	for seed := range uint64(24) {
		d := dice{rand.New(rand.NewPCG(seed, 0))}
		startTime, period, level := pick(d, 3, 30, 180), pick(d, 120.0, 600, 2400), pick(d, 0.6, 0.8, 1)
		var models []*dayModel
		for _, name := range []string{"a", "b"}[:pick(d, 1, 2)] {
			models = append(models, &dayModel{
				self: &pb.Spare{Group: name, NodeId: name, Locks: []string{"0"}, LastStartMs: uint64(1000 * startTime)},
			})
		}
		var starts []int
		for now := range day {
			for i, m := range models {
				capacity := slots
				if m.self.GetState() == spare.Serving {
					capacity *= 2
				}
				rate := level * (1 + 0.2*math.Sin(2*math.Pi*(float64(now)/period+float64(i)/2))) * slots / meanLength
				for range 10 {
					if d.Float64() < rate/10 {
						m.requests = append(m.requests, 1+d.IntN(2*meanLength-1))
					}
				}
				v := spare.View{
					Current: true,
					Servers: []spare.Server{{}},
					Queued:  len(m.requests) > capacity,
					Running: min(capacity, len(m.requests)),
				}
				for j := range v.Running {
					m.requests[j]--
				}
				m.requests = slices.DeleteFunc(m.requests, func(left int) bool { return left == 0 })
				for _, other := range models {
					if other != m {
						v.Spares = append(v.Spares, other.self)
					}
				}
				decision := m.policy.Decide(time.Unix(int64(now), 0), m.self, v, spare.NoBackoff)
				m.self.Need = decision.Need
				switch {
				case decision.Need == pb.SpareNeed_SPARE_NEED_UNSPECIFIED:
					m.self.State, m.self.Holds = spare.StandingBy, false
				case !m.self.GetHolds() && !decision.Rival.GetHolds():
					m.self.State, m.self.Holds, m.readyAt, starts = spare.Starting, true, now+startTime, append(
						starts,
						now,
					)
				case m.self.GetHolds() && now >= m.readyAt:
					m.self.State = spare.Serving
				}
			}
		}
		most = max(most, len(starts))
		if len(starts) == 0 {
			t.Errorf("seed %d: the spare never started", seed)
		}
		for i := 1; i < len(starts); i++ {
			shortest = min(shortest, starts[i]-starts[i-1])
		}
	}
	t.Logf("at most %d starts in a day, at least %v apart", most, time.Duration(shortest)*s)
	if shortest < 15*60 || most < 10 {
		t.Error("want starts that are 15 minutes apart, and a load that causes some")
	}
}
