// SPDX-License-Identifier: Apache-2.0

package recovery

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/hastate/hastate/internal/cluster/member"
	"github.com/hastate/hastate/internal/state/feature"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// maxPromoted is how many replicas become voters if no voter survives.
const maxPromoted = 5

// plan is a RecoveryPlan with the answers of its survivors, by node ID.
type plan struct {
	*pb.RecoveryPlan
	answers map[string]answer
}

// refuse keeps the first reason.
func (p *plan) refuse(format string, args ...any) {
	p.Refusal = cmp.Or(p.GetRefusal(), fmt.Sprintf(format, args...))
}

// survivorIDs are the sorted node IDs of a plan's survivors.
func survivorIDs(p *pb.RecoveryPlan) (ids []string) {
	for _, s := range p.GetSurvivors() {
		ids = append(ids, s.GetNodeId())
	}
	slices.Sort(ids)
	return ids
}

// sortByLog puts the newest log first, by term and then index. A log that ends before an entry
// known to be committed comes last whatever its term: its tail was overwritten elsewhere.
func sortByLog(survivors []*pb.Survivor) {
	var committed uint64
	for _, s := range survivors {
		committed = max(committed, min(s.GetCommitIndex(), s.GetLastIndex()))
	}
	rank := func(s *pb.Survivor) []uint64 {
		if s.GetLastIndex() < committed {
			return []uint64{0, s.GetLastTerm(), s.GetLastIndex()}
		}
		return []uint64{1, s.GetLastTerm(), s.GetLastIndex()}
	}
	slices.SortFunc(survivors, func(a, b *pb.Survivor) int {
		return cmp.Or(slices.Compare(rank(b), rank(a)), strings.Compare(a.GetNodeId(), b.GetNodeId()))
	})
}

// makePlan decides from the answers of all known addresses.
func makePlan(cluster string, answers []answer) *plan {
	p := &plan{RecoveryPlan: &pb.RecoveryPlan{ClusterId: cluster}, answers: map[string]answer{}}
	var recovered uint64
	for _, a := range answers {
		// A removed node's word does not count: the cluster that replaced it may be the one that is
		// lost.
		if a.GetClusterId() == cluster && a.GetRecovered() <= a.GetGeneration() {
			recovered = max(recovered, a.GetRecovered())
		}
	}
	absent := map[string]string{}
	for _, a := range answers {
		other, seen := p.answers[a.id()]
		switch code := status.Code(a.err); {
		case !a.running() && (code == codes.Unavailable || code == codes.DeadlineExceeded):
			absent[a.address] = "does not respond: " + status.Convert(a.err).Message()
		case a.err != nil:
			absent[a.address] = "is running, but cannot take part"
			p.refuse("the node at %s is running but cannot take part (%s): fix it or stop it",
				a.address, status.Convert(a.err).Message())
		case a.GetClusterId() != cluster:
			absent[a.address] = "the node at its address has no data of this cluster"
		case a.GetGeneration() < recovered:
			absent[a.address] = "an earlier recovery has removed it"
		case seen && other.GetBootId() != a.GetBootId():
			p.refuse("two nodes have the ID %s, at %s and %s: stop the one that was replaced",
				a.id(), other.address, a.address)
		case !seen:
			p.answers[a.id()] = a
			p.Survivors = append(p.Survivors, a.GetNode())
		}
	}
	if len(p.GetSurvivors()) == 0 {
		p.refuse("no node responds at its advertised address")
		return p
	}
	sortByLog(p.GetSurvivors())
	p.assignRoles(absent)
	p.check()
	return p
}

// assignRoles applies the membership in the newest log. absent says why an address has no survivor.
func (p *plan) assignRoles(absent map[string]string) {
	newest := p.GetSurvivors()[0]
	members := map[string]bool{newest.GetNodeId(): true}
	for _, m := range p.answers[newest.GetNodeId()].GetMembers() {
		members[m.GetNodeId()] = true
		if a, survives := p.answers[m.GetNodeId()]; survives {
			a.GetNode().Voter = m.GetVoter()
		} else {
			p.Lost = append(p.Lost, &pb.LostMember{
				NodeId:  m.GetNodeId(),
				Address: m.GetAddress(),
				Voter:   m.GetVoter(),
				Reason:  cmp.Or(absent[m.GetAddress()], "not found at its last known address"),
			})
		}
	}
	p.Survivors = slices.DeleteFunc(p.Survivors, func(s *pb.Survivor) bool { return !members[s.GetNodeId()] })
	p.chooseVoters()
}

// chooseVoters gives a vote to the surviving voters and the newest survivor, or to some replicas if
// no voter survives. No host gets two.
func (p *plan) chooseVoters() {
	addresses := map[string]string{}
	for _, m := range p.GetLost() {
		addresses[m.GetNodeId()] = m.GetAddress()
	}
	for _, s := range p.GetSurvivors() {
		addresses[s.GetNodeId()] = s.GetAddress()
	}
	hosts := member.Hosts(addresses)

	// A host's vote stays with a node that had one.
	voterOf := map[string]string{}
	for _, s := range p.GetSurvivors() {
		host := hosts[s.GetNodeId()]
		if s.GetVoter() && voterOf[host] == "" {
			voterOf[host] = s.GetNodeId()
		}
	}
	onlyReplicas := len(voterOf) == 0
	for i, s := range p.GetSurvivors() {
		host := hosts[s.GetNodeId()]
		promoted := i == 0 || onlyReplicas && len(voterOf) < maxPromoted
		if promoted && voterOf[host] == "" {
			voterOf[host] = s.GetNodeId()
		}
		if voterOf[host] == s.GetNodeId() {
			p.Voters = append(p.Voters, s.GetNodeId())
		}
	}
}

// check refuses a recovery that is unnecessary or unsafe.
func (p *plan) check() {
	newest := p.answers[p.GetSurvivors()[0].GetNodeId()]
	voters, able := 0, 0
	for _, m := range newest.GetMembers() {
		if !m.GetVoter() {
			continue
		}
		voters++
		// Nodes that are pending, removed or of different generations elect no leader together.
		a, ok := p.answers[m.GetNodeId()]
		if ok && a.GetGeneration() == newest.GetGeneration() && a.GetRecovered() <= a.GetGeneration() &&
			newest.GetNode().GetLastTerm() >= a.GetGeneration() && a.GetConflict() == "" {
			able++
		}
	}
	if 2*able > voters {
		p.refuse("a quorum is reachable (%d of %d voters), so no recovery is needed: see 'hactl status'", able, voters)
	}
	for _, id := range slices.Sorted(maps.Keys(p.answers)) {
		if a := p.answers[id]; a.GetLeaderId() != "" {
			p.refuse("node %s still hears from leader %s: if the leader has just been lost, try again in a few seconds",
				id, a.GetLeaderId())
		} else if a.GetConflict() != "" {
			p.refuse("node %s is %s", id, a.GetConflict())
		}
	}
	if voters == 0 {
		p.refuse("no reachable node has a log")
	}
	if newest.GetFeatureLevel() < feature.Level2 {
		p.refuse("recovery requires feature level 2, but the cluster is at level 1: " +
			"rebuild it from 'hactl snapshot save --local'")
	}
}
