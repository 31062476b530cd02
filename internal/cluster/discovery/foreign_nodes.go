// SPDX-License-Identifier: Apache-2.0

package discovery

import (
	"fmt"
	"maps"
	"slices"
	"sync"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/internal/status/problem"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

const (
	// foreignTTL is how long a node of another cluster is reported after it was last seen.
	foreignTTL = 3 * maxSurveyInterval
	// maxForeign bounds the nodes of other clusters that are reported.
	maxForeign = 8
)

// foreignNodes are the nodes of other clusters, and the former members, that this node has recently
// met. The key is the item of the problem: an endpoint that this node called, "from " and a calling
// cluster's ID, or the ID of a former member.
type foreignNodes struct {
	mu   sync.Mutex
	seen map[string]sighting // guarded by mu
}

type sighting struct {
	problem problem.Problem
	at      clock.Instant
}

// note records a sighting and reports whether it is new. It drops a new one if the table is full.
func (f *foreignNodes) note(key string, p problem.Problem, now clock.Instant) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.expire(now)
	_, known := f.seen[key]
	if !known && len(f.seen) >= maxForeign {
		return false
	}
	if f.seen == nil {
		f.seen = map[string]sighting{}
	}
	f.seen[key] = sighting{problem: p, at: now}
	return !known
}

func (f *foreignNodes) clear(key string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	delete(f.seen, key)
}

// expire is called with mu held.
func (f *foreignNodes) expire(now clock.Instant) {
	maps.DeleteFunc(f.seen, func(_ string, s sighting) bool { return now.Sub(s.at) > foreignTTL })
}

// problems has one for each sighting.
func (f *foreignNodes) problems(now clock.Instant) []problem.Problem {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.expire(now)
	var problems []problem.Problem
	for _, key := range slices.Sorted(maps.Keys(f.seen)) {
		problems = append(problems, f.seen[key].problem)
	}
	return problems
}

// refuseForeign returns the refusal of another cluster's node. Its detail names this node's cluster.
func refuseForeign(cluster string, why error) error {
	refusal, err := status.Convert(hastate.ToStatus(why)).WithDetails(&pb.ReplyHeader{ClusterId: cluster})
	if err != nil {
		return why
	}
	return refusal.Err()
}

// foreignClusterIn returns the cluster of a node that has refused a Hello as another cluster's.
func foreignClusterIn(err error) (string, bool) {
	if status.Code(err) != codes.FailedPrecondition {
		return "", false
	}
	for _, detail := range status.Convert(err).Details() {
		if header, ok := detail.(*pb.ReplyHeader); ok {
			return header.GetClusterId(), true
		}
	}
	return "", false
}

// noteForeignAt reports that an address at which this node expects a peer leads to another cluster.
func (d *Discovery) noteForeignAt(target endpoint, cluster string) {
	// The advice depends on where this node got the address from.
	what := "a former address of a member"
	fix := "no action is needed once all members have started"
	if slices.Contains(d.cfg.Join, target.address) {
		what = "a --join address"
		fix = "remove the address from --join"
	}
	for _, record := range d.machine.Members() {
		id := record.GetNodeId()
		if record.GetAddress() == target.address && id != d.cfg.NodeID {
			what = "the address of member " + id
			fix = fmt.Sprintf("if %s lost its disk and bootstrapped that cluster, stop it now, "+
				"as it may serve a second primary; otherwise start %s elsewhere, or remove the member",
				id, id)
		}
	}
	d.noteForeign(problem.New(problem.ForeignNode, problem.Subject{Item: target.String()},
		"%s, %s, responds as a node of another cluster (%.64q) and is ignored", target, what, cluster).Fix("%s", fix))
}

// noteForeignCaller reports that another cluster expects one of its nodes at this node's address.
func (d *Discovery) noteForeignCaller(peer greeting) {
	item := fmt.Sprintf("from %.64s", peer.GetClusterId())
	d.noteForeign(problem.New(problem.ForeignNode, problem.Subject{Item: item},
		"node %.64q at %.256q of another cluster (%.64q) expects a peer at this address and is refused",
		peer.GetNodeId(), peer.GetAddress(), peer.GetClusterId()).
		Fix("check its --join list and members; " +
			"if this node was one of them and bootstrapped again on an empty disk, stop it"))
}

// noteForeign records a problem for status, and logs it if it is new.
func (d *Discovery) noteForeign(p problem.Problem) {
	if d.foreign.note(p.Item, p, d.cfg.Clock.Now()) {
		d.log.Warn("found a node of another cluster; this node keeps running", "problem", p.String())
	}
}
