// SPDX-License-Identifier: Apache-2.0

package traffic

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/hastate/hastate/internal/testutil/wait"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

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
