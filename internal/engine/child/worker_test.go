// SPDX-License-Identifier: Apache-2.0

package child

import (
	"errors"
	"testing"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/peerpb"
)

func TestWorker_IgnoresDelayedOrders(t *testing.T) {
	t.Parallel()
	s := run(t, "exit 1", func(cfg *Config) { cfg.Head.NodeID = "head" })
	s.phase(Gone, 0)
	obey := func(order *peerpb.OrderRankRequest) *peerpb.OrderRankResponse {
		t.Helper()
		state, err := s.Obey("head", order)
		if err != nil {
			t.Fatal(err)
		}
		return state
	}
	sleep := []string{"sleep", "1000"}
	orders := []*peerpb.OrderRankRequest{
		{Id: "stop 1", AfterId: obey(&peerpb.OrderRankRequest{}).GetOrderId()},
		{Id: "start 1", AfterId: "stop 1", Command: sleep},
		{Id: "stop 2", AfterId: "start 1"},
		{Id: "start 2", AfterId: "stop 2", Command: sleep},
	}
	for i, order := range orders {
		starts := len(order.GetCommand()) > 0
		obey(order)
		if starts {
			s.phase(Running, uint64(i+1)/2)
		} else {
			s.phase(Gone, uint64(i)/2)
		}
		for _, delayed := range orders[:i+1] {
			if state := obey(delayed); state.GetOrderId() != order.GetId() || state.GetRunning() != starts {
				t.Fatalf("after %q, the order %q leads to %v", order.GetId(), delayed.GetId(), state)
			}
		}
	}

	_, err := s.Obey("another node", &peerpb.OrderRankRequest{Id: "stop 3", AfterId: "start 2"})
	if state, _ := s.State(); !errors.Is(err, hastate.ErrPrecondition) || state.Phase != Running {
		t.Errorf("the order of another node returns %v, and leads to %+v", err, state)
	}
}
