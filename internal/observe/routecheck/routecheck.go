// SPDX-License-Identifier: Apache-2.0

// Package routecheck checks that a node's gate can connect to its model servers and to the gates of
// other nodes. Package impairment turns the results into decisions.
package routecheck

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"github.com/hastate/hastate/fsm"
	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/base/sockets"
	"github.com/hastate/hastate/internal/cluster/discovery"
	"github.com/hastate/hastate/internal/gate/routing"
	"github.com/hastate/hastate/internal/peerpb"
	"github.com/hastate/hastate/internal/primary/holder"
	"github.com/hastate/hastate/internal/status/problem"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

const (
	// routeTimeout bounds each step of a check. It is how long the gate waits for a connection.
	routeTimeout = 2 * time.Second
	// routeInterval is the time between checks of a route.
	routeInterval = 2 * time.Second
	// instanceRounds is how many intervals pass between checks of a working route to an instance.
	instanceRounds = 5
)

// Checker checks the routes of one gate. A nil Checker, for a node without a gate, has no routes.
type Checker struct {
	NodeID  string
	State   *fsm.Machine
	Holders map[string]*holder.Holder
	// Addresses are those of the local instances, by group.
	Addresses map[string]string
	// Gate finds the gate of another node, and Answers reports whether that node has responded
	// recently.
	Gate    func(node string) (routing.Peer, bool)
	Answers func(raft.ServerID) bool
	Canvass func(ctx context.Context, node string, req *peerpb.CanvassRequest) (*peerpb.CanvassResponse, error)

	// Report tells another node whether this gate can connect to its gate. It may be nil.
	Report func(ctx context.Context, node string, reachable bool)

	routes routeResults
	// requested counts the calls of CheckAll.
	requested atomic.Uint32
}

// route is a connection that the gate of this node needs: to a local instance, or to the gate of
// another node that has one.
type route struct{ node, group, address string }

// routeResult is the outcome of checking a route. The zero value means that nothing is known.
type routeResult struct {
	works   bool
	failure string
}

type routeResults struct {
	mu   sync.Mutex
	last map[route]routeResult // guarded by mu
}

func (rs *routeResults) get(r route) routeResult {
	rs.mu.Lock()
	defer rs.mu.Unlock()
	return rs.last[r]
}

// update changes the result of a route.
func (rs *routeResults) update(r route, change func(*routeResult)) {
	rs.mu.Lock()
	defer rs.mu.Unlock()
	if rs.last == nil {
		rs.last = map[route]routeResult{}
	}
	result := rs.last[r]
	change(&result)
	rs.last[r] = result
}

// keep forgets all other routes.
func (rs *routeResults) keep(routes []route) {
	rs.mu.Lock()
	defer rs.mu.Unlock()
	kept := make(map[route]routeResult, len(routes))
	for _, r := range routes {
		kept[r] = rs.last[r]
	}
	rs.last = kept
}

// instanceRoute is the route to the local instance of a group, if there is a gate and the instance
// is ready.
func (c *Checker) instanceRoute(group string) (route, bool) {
	if c == nil ||
		c.Holders[group] == nil ||
		c.Holders[group].Status().Status.State != pb.InstanceState_INSTANCE_STATE_READY {
		return route{}, false
	}
	return route{c.NodeID, group, c.Addresses[group]}, true
}

// neededRoutes are the routes that should work now, with at most one for each other node.
func (c *Checker) neededRoutes() []route {
	if c == nil {
		return nil
	}
	var routes []route
	seen := map[string]bool{c.NodeID: true}
	for _, g := range c.State.Groups() {
		if r, ok := c.instanceRoute(g.GetName()); ok {
			routes = append(routes, r)
		}
		for _, in := range c.State.Instances(g.GetName()) {
			id := in.GetNodeId()
			if peer, ok := c.Gate(id); ok && !seen[id] && c.Answers(raft.ServerID(id)) {
				seen[id] = true
				routes = append(routes, route{id, g.GetName(), peer.Address})
			}
		}
	}
	return routes
}

// CheckAll runs an extra round of checks until ctx ends.
func (c *Checker) CheckAll(ctx context.Context) {
	if c != nil {
		c.checkEach(ctx, c.due(c.neededRoutes(), c.State.Groups(), int(c.requested.Add(1))))
	}
}

// due returns the routes to check in a round. In a large cluster, routes to standbys take turns:
// the failed ones among themselves, and the others.
func (c *Checker) due(routes []route, groups []*pb.Group, round int) (due []route) {
	always := map[string]bool{c.NodeID: true}
	for _, g := range groups {
		always[g.GetHolder()] = true
	}
	var failed, others []route
	for _, r := range routes {
		switch {
		case always[r.node]:
			due = append(due, r)
		case c.routes.get(r).failure != "":
			failed = append(failed, r)
		default:
			others = append(others, r)
		}
	}
	for _, turns := range [][]route{failed, others} {
		for i, r := range turns {
			if inTurn(round, i, len(turns)) {
				due = append(due, r)
			}
		}
	}
	return due
}

func (c *Checker) checkEach(ctx context.Context, routes []route) {
	var checks sync.WaitGroup
	for _, r := range routes {
		checks.Go(func() { c.checkRoute(ctx, r) })
	}
	checks.Wait()
}

// Run checks the routes until ctx ends. A status request
// cannot wait long enough to tell a slow network from an address that drops packets.
func (c *Checker) Run(ctx context.Context) error {
	//nolint:gosec // so that the gates do not all check the same routes at once
	first := instanceRounds * rand.IntN(1000)
	for round := first; retry.Sleep(ctx, clock.InAligned(routeInterval)) == nil; round++ {
		routes := c.neededRoutes()
		c.routes.keep(routes)
		c.checkEach(ctx, slices.DeleteFunc(c.due(routes, c.State.Groups(), round), func(r route) bool {
			return r.node == c.NodeID && round%instanceRounds != 0 && c.routes.get(r).works
		}))
	}
	return nil
}

// checkRoute records a failure only if connecting fails both before and after the other end has
// shown that it is up, so that a restart is not taken for a wrong address.
func (c *Checker) checkRoute(ctx context.Context, r route) {
	err := connect(ctx, r.address)
	up := err != nil && c.isUp(ctx, r)
	if up {
		err = connect(ctx, r.address)
	}
	deadline, limited := ctx.Deadline() // a dial can time out just before ctx does
	interrupted := ctx.Err() != nil || limited && !time.Now().Before(deadline)
	failedBefore := c.routes.get(r).failure != ""
	c.routes.update(r, func(result *routeResult) {
		result.works = err == nil
		switch {
		case err != nil && interrupted: // inconclusive: the last finding stands
		case err != nil && up:
			result.failure = err.Error()
		default:
			result.failure = ""
		}
	})
	if failed := c.routes.get(r).failure != ""; (failed || failedBefore) && r.node != c.NodeID && c.Report != nil {
		ctx, cancel := context.WithTimeout(ctx, routeTimeout)
		defer cancel()
		c.Report(ctx, r.node, !failed)
	}
}

// isUp reports whether the other end of a route should accept connections now.
func (c *Checker) isUp(ctx context.Context, r route) bool {
	ctx, cancel := context.WithTimeout(ctx, routeTimeout)
	defer cancel()
	if r.node == c.NodeID {
		local := c.Holders[r.group].Canvass(
			ctx,
			&peerpb.CanvassRequest{ProbeMs: uint32(routeTimeout / time.Millisecond)},
		)
		return local.GetState() == pb.InstanceState_INSTANCE_STATE_READY
	}
	// A stopping node is unwilling, and closes its gate first. A new process may not have announced
	// its gate yet.
	remote, err := c.Canvass(ctx, r.node, &peerpb.CanvassRequest{Group: r.group})
	return err == nil && !remote.GetUnwilling() && remote.GetRunningMs() > clock.Millis(discovery.ExchangeInterval)
}

func connect(ctx context.Context, address string) error {
	conn, err := sockets.Dial(ctx, &net.Dialer{Timeout: routeTimeout}, address)
	if err == nil {
		_ = conn.Close() // nothing was sent
	}
	return err
}

// Problems names each route whose last check failed.
func (c *Checker) Problems() (problems []problem.Problem) {
	for _, r := range c.neededRoutes() {
		switch failure := c.routes.get(r).failure; {
		case failure == "":
		case r.node == c.NodeID:
			problems = append(problems, problem.New(problem.ServerUnreachable, problem.Server(r.group, r.node),
				"its gate cannot connect to the ready model server of group %s at %s (%s), "+
					"so clients get 503 while it is the primary", r.group, r.address, failure).
				Fix("set --instance-address to where the server listens"))
		default:
			problems = append(problems, problem.New(problem.GateUnreachable, problem.Subject{Node: r.node},
				"its gate cannot connect to the gate of %s at %s (%s), so its clients get 503 while %s is the primary",
				r.node, r.address, failure, r.node).
				Fix("fix --gate-advertise or --gate-listen on %s, or the firewall", r.node).
				FixInFleet("fix the host's address in fleet.yaml on %s, or the firewall", r.node))
		}
	}
	return problems
}

// CheckInstance checks the route to the local instance of a group.
func (c *Checker) CheckInstance(ctx context.Context, group string) {
	if r, ok := c.instanceRoute(group); ok {
		c.checkRoute(ctx, r)
	}
}

// InstanceProblem says that the last check of the route to the local instance of a group failed, or
// is empty.
func (c *Checker) InstanceProblem(group string) string {
	if r, ok := c.instanceRoute(group); ok && c.routes.get(r).failure != "" {
		return fmt.Sprintf("its gate cannot connect to its model server at %s: fix --instance-address", r.address)
	}
	return ""
}
