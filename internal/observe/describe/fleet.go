// SPDX-License-Identifier: Apache-2.0

package describe

import (
	"cmp"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"

	"github.com/hastate/hastate/internal/primary/spare"
	"github.com/hastate/hastate/internal/status/condition"
	"github.com/hastate/hastate/internal/status/problem"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// Serving is the state of a Server that takes requests.
const Serving = "serving"

// Pool is the servers of one group, sorted by host.
type Pool struct {
	Servers  []Server
	Balanced bool
	Serving  int
	// Queued counts the requests that wait at all gates.
	Queued uint64
}

// Server is a model server and its load.
type Server struct {
	*pb.Instance
	// Host has all hosts of a server across hosts, joined by plus signs.
	Host string
	// Name is its node's ID, without the host in front.
	Name string
	// Status is Serving, Draining, "standby", "drained", "unreachable", "ejected", "failing", or the
	// instance's state.
	Status string
	// Why may explain Status.
	Why string
	// Load is nil if its node reported none. Share is its part of the last minute's requests, or
	// "-".
	Load  *pb.ServerLoad
	Share string
	// Uptime is nil if its node reported none.
	Uptime *pb.ServerUptime
}

// Healthy reports whether the server serves, or waits as it is meant to.
func (s Server) Healthy() bool {
	return slices.Contains([]string{Serving, Draining, "standby", "ready", "asleep", "cold", "spare"}, s.Status)
}

// Host is the members that have one address, voters first.
type Host struct {
	Name      string
	Members   []*pb.Member
	Reachable int
}

// Hosts groups the members by host, sorted by name or IP address.
func Hosts(st *pb.StatusResponse) (hosts []*Host) {
	byName := map[string]*Host{}
	for _, m := range st.GetMembers() {
		name, _, _ := net.SplitHostPort(m.GetAddress()) // addresses are validated when members join
		h := byName[name]
		if h == nil {
			h = &Host{Name: name}
			byName[name] = h
			hosts = append(hosts, h)
		}
		h.Members = append(h.Members, m)
		if m.GetReachable() {
			h.Reachable++
		}
	}
	for _, h := range hosts {
		slices.SortFunc(h.Members, func(a, b *pb.Member) int {
			return cmp.Or(cmp.Compare(a.GetRole(), b.GetRole()), cmp.Compare(a.GetNodeId(), b.GetNodeId()))
		})
	}
	slices.SortFunc(hosts, func(a, b *Host) int {
		x, _ := netip.ParseAddr(a.Name) // all DNS names are the zero address
		y, _ := netip.ParseAddr(b.Name)
		return cmp.Or(x.Compare(y), cmp.Compare(a.Name, b.Name))
	})
	return hosts
}

// IsFleet reports whether a cluster with gates has several hosts, some with several nodes, or
// balances over more servers than it can have voters. It is then shown by model and host instead of
// by node.
func IsFleet(st *pb.StatusResponse) bool {
	const maxVoters = 5
	hosts := len(Hosts(st))
	return len(st.GetGates()) > 0 && hosts > 1 && hosts < len(st.GetMembers()) ||
		len(st.GetInstances()) > maxVoters && Balances(st)
}

// Balances reports whether any gate balances a group.
func Balances(st *pb.StatusResponse) bool {
	return slices.ContainsFunc(st.GetGates(), func(g *pb.GateStatus) bool {
		return slices.ContainsFunc(g.GetTraffic().GetGroups(), (*pb.GroupLoad).GetBalanced)
	})
}

// NewPool combines what a status says about the servers of a group.
func NewPool(g *pb.Group, st *pb.StatusResponse) (p Pool) {
	loads := map[string]*pb.ServerLoad{}
	requests := uint64(0)
	add := func(node string, traffic *pb.GateTraffic) {
		for _, load := range traffic.GetGroups() {
			if load.GetGroup() == g.GetName() {
				loads[node] = load.GetServer()
				requests += load.GetServer().GetRequests()
				p.Balanced = p.Balanced || load.GetBalanced()
				p.Queued += uint64(load.GetQueued()) + uint64(load.GetHeld())
			}
		}
	}
	for _, gate := range st.GetGates() {
		add(gate.GetNodeId(), gate.GetTraffic())
	}
	for _, gate := range st.GetAppGates() {
		add("", gate.GetTraffic())
	}
	instances := instancesByNode(st, g.GetName())
	state := Group(g, st.GetPrimaries(), st.GetDrains())
	for _, h := range Hosts(st) {
		for _, m := range h.Members {
			id := m.GetNodeId()
			if instances[id] == nil {
				continue
			}
			s := Server{
				Instance: instances[id],
				Host:     h.Name + workerHosts(st, id),
				Name:     strings.TrimPrefix(id, h.Name+"-"),
				Load:     loads[id],
				Share:    "-",
				Uptime:   UptimeOf(instances[id], st),
				Why:      instances[id].GetReason(),
			}
			if s.Load != nil && requests > 0 {
				s.Share = fmt.Sprintf("%.0f%%", 100*float64(s.Load.GetRequests())/float64(requests))
			}
			s.Status = InstanceState(s.Instance)
			ready := s.GetState() == pb.InstanceState_INSTANCE_STATE_READY
			// A primary keeps its lease through these for a while.
			unusable := s.GetState() == pb.InstanceState_INSTANCE_STATE_FAILED ||
				s.GetState() == pb.InstanceState_INSTANCE_STATE_DOWN ||
				s.GetState() == pb.InstanceState_INSTANCE_STATE_WARM
			switch {
			case isStoppedByDrain(st, m, unusable):
				s.Status = "drained"
				s.Why = ""
			case !m.GetReachable() && s.Load == nil:
				s.Status = "unreachable"
				s.Why = ""
			case ready && condition.Of(s.Instance).Ejects():
				s.Status = "ejected"
			case id == state.Holder && st.GetFailingPrimaries()[g.GetName()] != "":
				s.Status = "failing"
			case s.Load.GetInPool(), id == state.Holder && state.Phase == Serving && !unusable:
				s.Status = statusInPool(st, s.Instance)
				p.Serving++
			case id == state.Holder && state.Phase == Draining:
				s.Status = Draining
			case ready && (s.Load != nil || !p.Balanced):
				s.Status = "standby"
			}
			p.Servers = append(p.Servers, s)
		}
	}
	return p
}

// statusInPool returns the status of a server that gets requests.
func statusInPool(st *pb.StatusResponse, server *pb.Instance) string {
	if failsRequests(st, server) {
		return "failing"
	}
	return Serving
}

// failsRequests reports whether status has a problem about a server's errors, which retries may hide.
func failsRequests(st *pb.StatusResponse, server *pb.Instance) bool {
	return slices.ContainsFunc(st.GetProblemDetails(), func(p *pb.Problem) bool {
		isAbout := p.GetGroup() == server.GetGroup() && p.GetNodeId() == server.GetNodeId()
		return isAbout && problem.Code(p.GetCode()) == problem.ServerErrors
	})
}

// isStoppedByDrain reports whether a member's server is down on purpose. The node of a server across
// hosts keeps running while a worker's host is drained.
func isStoppedByDrain(st *pb.StatusResponse, m *pb.Member, unusable bool) bool {
	id := m.GetNodeId()
	return isDrained(st, id) && (!m.GetReachable() || unusable && workersOf(st, id) != nil)
}

// isDrained reports whether a node, or a worker of its server, is on a drained host.
func isDrained(st *pb.StatusResponse, node string) bool {
	return slices.ContainsFunc(st.GetDrainedHosts(), func(h *pb.DrainedHost) bool {
		return slices.ContainsFunc(h.GetNodeIds(), func(id string) bool {
			return id == node || slices.Contains(workersOf(st, node), id)
		})
	})
}

// workersOf returns the node IDs of the further ranks of a node's server.
func workersOf(st *pb.StatusResponse, node string) []string {
	for _, uptime := range st.GetUptimes() {
		if uptime.GetNodeId() == node {
			return uptime.GetWorkerNodeIds()
		}
	}
	return nil
}

// workerHosts returns the hosts of those ranks, each after a plus sign.
func workerHosts(st *pb.StatusResponse, node string) (text string) {
	for _, id := range workersOf(st, node) {
		host := id // until it has joined
		for _, m := range st.GetMembers() {
			if m.GetNodeId() == id {
				host, _, _ = net.SplitHostPort(m.GetAddress()) // addresses are validated when members join
			}
		}
		text += "+" + host
	}
	return text
}

func instancesByNode(st *pb.StatusResponse, group string) map[string]*pb.Instance {
	instances := map[string]*pb.Instance{}
	for _, in := range st.GetInstances() {
		if in.GetGroup() == group {
			instances[in.GetNodeId()] = in
		}
	}
	return instances
}

// Summary says how many servers serve, and how many requests wait for them.
func (p Pool) Summary() string {
	awake := slices.DeleteFunc(slices.Clone(p.Servers), func(s Server) bool { return spare.Rests(s.Instance) })
	text := fmt.Sprintf("%d of %d serving", p.Serving, len(awake))
	if p.Balanced {
		text += fmt.Sprintf(", %d waiting at gates", p.Queued)
	}
	return text
}

// NotableLag reports whether a replica's lag is worth a line in a fleet, where most nodes are
// replicas.
func NotableLag(r *pb.ReplicaLag) bool {
	const normalMillis = 5000
	return r.GetOffSiteZone() != "" || r.GetMs() > normalMillis
}
