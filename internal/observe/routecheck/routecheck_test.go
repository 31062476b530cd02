// SPDX-License-Identifier: Apache-2.0

package routecheck

import (
	"context"
	"errors"
	"strconv"
	"testing"
	"time"

	"github.com/hastate/hastate/internal/base/proc"
	"github.com/hastate/hastate/internal/peerpb"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// Neither a node that is down nor a check that runs out of time is evidence of a wrong address.
func TestCheckRoute_Inconclusive(t *testing.T) {
	c := &Checker{
		NodeID: "n1",
		Canvass: func(context.Context, string, *peerpb.CanvassRequest) (*peerpb.CanvassResponse, error) {
			return nil, errors.New("the node is down")
		},
	}
	closed, err := proc.Addresses(1)
	if err != nil {
		t.Fatal(err)
	}
	r := route{"n2", "default", closed[0]}
	expired, cancel := context.WithDeadline(t.Context(), time.Now())
	defer cancel()
	for _, last := range []routeResult{{works: true}, {failure: "i/o timeout"}} {
		c.routes.update(r, func(result *routeResult) { *result = last })
		c.checkRoute(expired, r)
		if c.routes.get(r) != (routeResult{failure: last.failure}) {
			t.Errorf("out of time after %+v: %+v", last, c.routes.get(r))
		}
		c.checkRoute(t.Context(), r)
		if c.routes.get(r) != (routeResult{}) {
			t.Errorf("node down after %+v: %+v", last, c.routes.get(r))
		}
	}
}

func TestDue_OnlyWorkingStandbysTakeTurns(t *testing.T) {
	const self, primary, broken, rounds = "0", "1", "2", 5
	c, checks := &Checker{NodeID: self}, map[string]int{}
	routes := make([]route, 3+7*rounds)
	for i := range routes {
		routes[i].node = strconv.Itoa(i)
		c.routes.update(routes[i], func(r *routeResult) { r.works = routes[i].node != broken })
	}
	for _, r := range routes {
		if r.node == broken {
			c.routes.update(r, func(r *routeResult) { r.failure = "refused" })
		}
	}
	for round := range rounds {
		for _, r := range c.due(routes, []*pb.Group{{Holder: primary}}, round) {
			checks[r.node]++
		}
	}
	for _, r := range routes {
		want := max(1, map[string]int{self: rounds, primary: rounds, broken: rounds}[r.node])
		if checks[r.node] != want {
			t.Errorf("node %s was checked %d times, want %d", r.node, checks[r.node], want)
		}
	}
}
