// SPDX-License-Identifier: Apache-2.0

package node

import (
	"maps"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/hastate/hastate/internal/security/auth"
	"github.com/hastate/hastate/internal/status/problem"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

const (
	// removedHostTTL is how long a removed host is reported after its last call.
	removedHostTTL = 3 * time.Minute
	// maxRemovedHosts bounds those that are reported.
	maxRemovedHosts = 16
)

// removedHosts are the hosts whose nodes call with a revoked certificate. Such a host was removed
// while it was off, and has come back with its model servers.
type removedHosts struct {
	mu sync.Mutex
	// lastCall is by address.
	lastCall map[string]removedCall
}

type removedCall struct {
	node string
	at   time.Time
}

// noteRemovedHost records a refused call if it is from such a host.
func (n *Node) noteRemovedHost(who auth.Principal, from string) {
	if who.Role != auth.Node || !n.machine.CertificateRevoked(who.CertID) {
		return
	}
	// A member reports its revoked certificate itself.
	if slices.ContainsFunc(n.machine.Members(), func(m *pb.Member) bool { return m.GetNodeId() == who.Name }) {
		return
	}
	host, _, _ := net.SplitHostPort(from)
	r := &n.removedHosts
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.lastCall == nil {
		r.lastCall = map[string]removedCall{}
	}
	if _, known := r.lastCall[host]; known || len(r.lastCall) < maxRemovedHosts {
		r.lastCall[host] = removedCall{node: who.Name, at: time.Now()}
	}
}

func (r *removedHosts) problems() (problems []problem.Problem) {
	r.mu.Lock()
	defer r.mu.Unlock()
	maps.DeleteFunc(r.lastCall, func(_ string, c removedCall) bool { return time.Since(c.at) > removedHostTTL })
	for _, host := range slices.Sorted(maps.Keys(r.lastCall)) {
		problems = append(problems, problem.New(problem.FormerMember, problem.Subject{Item: host},
			"node %s on host %s was removed from the cluster, but is running, and model servers there may hold GPUs",
			r.lastCall[host].node, host).
			Fix("stop it").
			FixInFleet("remove the package hastate there, or put the host back into fleet.yaml"))
	}
	return problems
}
