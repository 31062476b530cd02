// SPDX-License-Identifier: Apache-2.0

package problem

import (
	"cmp"
	"slices"
	"strings"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// Cluster is where the nodes and the model servers are, which relates problems to each other.
type Cluster struct {
	status *pb.StatusResponse
	hostOf map[string]string
	// oneMachine is set if all nodes have the same host, as in a trial. Each then counts as a host
	// of its own, as it does for the quorum.
	oneMachine bool
}

// In returns the cluster of a status.
func In(status *pb.StatusResponse) Cluster {
	c := Cluster{status: status, hostOf: map[string]string{}}
	hosts := map[string]bool{}
	for _, m := range status.GetMembers() {
		host := withoutPort(m.GetAddress())
		c.hostOf[m.GetNodeId()] = host
		hosts[host] = true
	}
	c.oneMachine = len(hosts) < 2
	return c
}

// withoutPort returns the host of a member's address. Package net is off limits for pure decisions.
func withoutPort(address string) string {
	if i := strings.LastIndex(address, ":"); i >= 0 {
		address = address[:i]
	}
	return strings.Trim(address, "[]")
}

// machine returns what a subject shares with the others that fail together with it.
func (c Cluster) machine(s Subject) string {
	if c.oneMachine {
		return cmp.Or(s.Node, s.Host)
	}
	return cmp.Or(s.Host, c.hostOf[s.Node], s.Node)
}

// ID returns what is the same in all reports of a problem, for as long as it lasts.
func (c Cluster) ID(p Problem) string {
	parts := []string{cmp.Or(p.Node, p.Host), p.Group, p.Key, p.Item}
	switch {
	case p.Code.has(perHost):
		parts = []string{c.machine(p.Subject), p.Item}
	case p.Code.has(perCluster):
		parts = nil
	case p.Code.has(perItem):
		parts = []string{p.Item}
	case p.Code.has(perLine):
		parts = []string{stableText(p.String())}
	}
	return string(p.Code) + " " + strings.Join(parts, "/")
}

// explains reports whether effect is a consequence of cause.
func (c Cluster) explains(cause, effect Problem) bool {
	if !slices.Contains(catalog[effect.Code.rank()].follows, cause.Code) {
		return false
	}
	switch {
	case cause.Code.has(perCluster), effect.Code.has(fromAnywhere):
		return true
	case effect.Node != "":
		atReporter := effect.Code.has(betweenNodes) && c.affects(cause, Subject{Node: effect.ReportedBy})
		return atReporter || c.affects(cause, effect.Subject)
	case cause.Node == "" && cause.Host == "":
		return cause.Group == effect.Group
	}

	// The effect is about a model, and the cause must be at one of its servers.
	return slices.ContainsFunc(c.status.GetInstances(), func(in *pb.Instance) bool {
		exempt := effect.Code.has(fromStandbys) && c.isPrimary(in)
		return in.GetGroup() == effect.Group && !exempt && c.affects(cause, Server(in.GetGroup(), in.GetNodeId()))
	})
}

// affects reports whether a problem's subject is, or contains, a node or a model server.
func (c Cluster) affects(p Problem, s Subject) bool {
	switch {
	case p.Code.has(perHost):
		return c.machine(p.Subject) == c.machine(s)
	case p.Code == LinkCut:
		return s.Node == p.Node || s.Node == p.Item
	case p.Code == CertificateExpired: // it has only the group that the certificate is for
		return p.Group != "" && p.Group == s.Group
	}
	return p.Node == s.Node && (p.Group == "" || p.Group == s.Group)
}

func (c Cluster) isPrimary(in *pb.Instance) bool {
	return slices.ContainsFunc(c.status.GetGroups(), func(g *pb.Group) bool {
		return g.GetName() == in.GetGroup() && g.GetHolder() == in.GetNodeId()
	})
}

// Fold returns one message for each cause among problems, the most basic first. The other reports of
// it, and its consequences, are in its field Related.
func Fold(problems []Problem, status *pb.StatusResponse) []*pb.Problem {
	c := In(status)
	problems = slices.Clone(problems)
	slices.SortStableFunc(problems, func(a, b Problem) int { return cmp.Compare(a.Code.rank(), b.Code.rank()) })

	var causes []*pb.Problem
	causeByID := map[string]*pb.Problem{}
	// reports has one problem for each ID. Many nodes may report the same one.
	var reports []Problem
	for _, p := range problems {
		p.Host = cmp.Or(p.Host, c.hostOf[p.Node])
		message := p.Proto()
		id := c.ID(p)
		cause, isKnown := causeByID[id]
		if !isKnown {
			cause = message
			if i := slices.IndexFunc(reports, func(other Problem) bool { return c.explains(other, p) }); i >= 0 {
				cause = causeByID[c.ID(reports[i])]
			}
			causeByID[id] = cause
			reports = append(reports, p)
		}
		if cause == message {
			causes = append(causes, message)
		} else {
			cause.Related = append(cause.Related, message)
		}
	}
	return causes
}
