// SPDX-License-Identifier: Apache-2.0

package traffic

import (
	"net/netip"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hastate/hastate/internal/testutil/wait"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// play records one attempt a second. "a1-" is a failure of client a's request with fingerprint 1.
func play(s *Server, script string) {
	for step := range strings.FieldsSeq(script) {
		wait.Elapse(time.Second)
		s.Record(Attempt{
			Epoch:       1,
			Client:      netip.AddrFrom4([4]byte{step[0]}),
			Fingerprint: uint64(step[1] - '0'),
			Failed:      step[2] == '-',
		})
	}
}

func TestServer_Blame(t *testing.T) {
	many := func(steps string) string { return strings.Repeat(steps+" ", 50) }
	for name, c := range map[string]struct {
		script            string
		reported, atFault bool
	}{
		"a few failures":                  {"a1- b1- a1- b1-", false, false},
		"two clients fail":                {many("a1- b2-"), true, true},
		"nearly all fail":                 {many("a1- b2-") + "a3+ b2-", true, true},
		"half fail":                       {many("a1- b2- a3+ b3+"), false, false},
		"one client's bad requests":       {"a1+ b1+ " + many("a2- a3-"), true, false},
		"a flood beside a served client":  {many("a2-") + "b1+ " + many("a2-"), true, false},
		"a good request now fails":        {"a1+ " + many("a1-"), true, true},
		"the same, but another is served": {"a1+ " + many("a1-") + "b2+ a1-", true, false},
		"a write made the request bad":    {"a1+ a0+ " + many("a1-"), true, false},
		"a repeated write fails":          {"a0+ " + many("a0-"), true, false},
		"recovered":                       {many("a1- b2-") + "a1+ a1+ a1+", false, false},
	} {
		synctest.Test(t, func(t *testing.T) {
			var s Server
			play(&s, c.script)
			if h := s.Judge(1); h.Failed > 0 != c.reported || h.AtFault != c.atFault {
				t.Errorf("%s: %+v", name, h)
			}
			if h := s.Judge(2); h.Failed > 0 || h.Blamed.IsZero() == c.atFault {
				t.Errorf("%s, in the next epoch: %+v", name, h)
			}
		})
	}
}

func TestMeter(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var m Meter
		m.Count("g", &pb.RequestCounts{Failed: 1}, 0)
		wait.Elapse(61 * time.Second)
		m.Count("g", &pb.RequestCounts{Served: 1}, time.Second)
		m.Count("h", &pb.RequestCounts{Served: 1}, 3*time.Second)
		if got := m.LastMinute(); got.Requests.Served != 2 || got.Requests.Failed != 0 || got.FirstTokenMs != 2000 {
			t.Errorf("last minute: %v", got)
		}
		if got := m.Take()["g"]; got.Served != 1 || got.Failed != 1 || len(m.Take()) != 0 {
			t.Errorf("taken: %v", got)
		}
	})
}

func TestMeter_CountsTheLastMinuteByGroup(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var m Meter
		m.Count("old", &pb.RequestCounts{Served: 1}, 0)
		wait.Elapse(time.Minute)
		m.Count("chat", &pb.RequestCounts{Served: 1}, 30*time.Millisecond)
		m.Count("embed", &pb.RequestCounts{Served: 1}, 10*time.Millisecond)
		m.Count("\xff", &pb.RequestCounts{Failed: 1}, 0)
		got := m.LastMinute()
		if len(got.GetByGroup()) != 2 ||
			got.GetByGroup()["chat"].GetFirstTokenMs() != 30 ||
			got.GetFirstTokenMs() != 20 ||
			got.GetRequests().GetFailed() != 1 {
			t.Errorf("got %v", got)
		}
	})
}
