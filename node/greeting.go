// SPDX-License-Identifier: Apache-2.0

package node

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/hashicorp/raft"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/member"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// greeting is what a node says of itself, be it asked or not.
type greeting interface {
	GetNodeId() string
	GetAddress() string
	GetClusterId() string
	GetAppliedIndex() uint64
	GetVersion() string
	GetProfile() string
	GetAdmission() uint64
	GetBootId() string
	GetFoundIndex() uint64
}

// meet remembers what a node says of itself, and reports whether it is believed.
func (n *Node) meet(g greeting) bool {
	if !n.believes(g) {
		return false
	}
	n.warnUnsaved(n.identity.Remember(g.GetNodeId(), g.GetAdmission()))
	n.learn(g.GetNodeId(), g.GetAddress())
	n.noteProgress(g)
	return true
}

// warnUnsaved logs a failure to write what was learned about a peer to node.json. It is still in
// memory, and a peer that moves must not make a node with a full disk exit.
func (n *Node) warnUnsaved(err error) {
	if err != nil {
		n.log.Warn("cannot save the list of peers; it is kept in memory", "error", err)
	}
}

// checkReplaced refuses a node that was removed, and whose id another one has since. With its old data it would be a second
// voter of that id. One that is not in the cluster yet has no number.
func (n *Node) checkReplaced(g greeting) error {
	cluster, id := n.identity.ClusterID(), g.GetNodeId()
	if newest := n.identity.Admission(id); cluster != "" && g.GetClusterId() == cluster && g.GetAdmission() < newest {
		return fmt.Errorf("%w: node id %q is in use by another node, which was admitted after this one was removed: stop this one; to add its host again, start a node with a new id and a new --data-dir", hastate.ErrAlreadyExists, id)
	}
	return nil
}

// checkReturned refuses a node that is not the one that it was: see checkReplaced. Nor may it have been started from an older
// copy of its data: it has forgotten what it acknowledged. Only those notice that have heard from it before and have run since,
// and what it does until it has asked them is done.
func (n *Node) checkReturned(g greeting) error {
	if err := n.checkReplaced(g); err != nil {
		return err
	}
	n.mu.Lock()
	before := n.progress[g.GetNodeId()]
	n.mu.Unlock()
	restarted := before.boot != g.GetBootId() && before.admission == g.GetAdmission() && g.GetClusterId() != ""
	if found := g.GetFoundIndex(); restarted && found > 0 && found < before.applied {
		return fmt.Errorf("%w: node %q had applied log entry %d, but was started with data only up to %d, probably an older copy: start it with its current data directory; if that is lost, replace the member", hastate.ErrAlreadyExists, g.GetNodeId(), before.applied, found)
	}
	return nil
}

// believes reports whether what a node says of itself is remembered. Once there is a
// cluster, one that is not known to belong to it cannot say where a member is: a new
// node that was given a member's id by mistake would cut the member off. It is
// remembered when a leader has taken it in. Nor is one remembered that was removed.
func (n *Node) believes(g greeting) bool {
	mine := n.identity.ClusterID()
	if mine == "" {
		return true
	}
	servers := n.raft.GetConfiguration().Configuration().Servers
	if g.GetClusterId() == mine {
		// Who has just been taken in knows nobody before it has the log.
		return len(servers) == 0 || n.belongs(g.GetNodeId(), servers)
	}
	// A voter of the first configuration that has not got the log yet.
	return !n.hasRecord(g.GetNodeId()) && contains(servers, g.GetNodeId())
}

// belongs reports whether a node is a member, or about to be one: the record comes first.
// The configuration is that of the log, which is newer than that of the state after a start.
func (n *Node) belongs(id string, servers []raft.Server) bool {
	return contains(servers, id) || n.hasRecord(id)
}

func (n *Node) hasRecord(id string) bool {
	return slices.ContainsFunc(n.machine.Members(), func(m *pb.Member) bool { return m.GetNodeId() == id })
}

func contains(servers []raft.Server, id string) bool {
	return slices.ContainsFunc(servers, func(s raft.Server) bool { return string(s.ID) == id })
}

// learn remembers where a node is and reports whether that is news. That there is no room for it is no reason to end.
func (n *Node) learn(id, address string) bool {
	news, err := n.identity.Learn(id, address)
	if errors.Is(err, errManyAddresses) {
		n.full.Do(func() { n.log.Warn("cannot record the address of a peer", "error", err) })
		return false
	}
	n.warnUnsaved(err)
	return news
}

// forget drops all that is kept of a node that has left.
func (n *Node) forget(id string) {
	// An append that waits for it would wait for a long time.
	n.transport.Disconnect(raft.ServerAddress(id))
	n.gates.forget(id)
	n.silences.Delete(id)
	n.mu.Lock()
	delete(n.progress, id)
	n.mu.Unlock()
	n.warnUnsaved(n.identity.Forget(id))
}

// forgetStrangers drops the addresses of nodes that were removed while this one did not look. It reports whether it could
// tell who belongs here: a node that is behind could need those whom it does not know yet.
func (n *Node) forgetStrangers() bool {
	if ready, _ := n.Ready(); !ready {
		return false
	}
	servers := n.raft.GetConfiguration().Configuration().Servers
	for id := range n.identity.Addresses() {
		if n.belongs(id, servers) {
			continue
		}
		n.forget(id)
		n.log.Info("forgot a node that is not a member", "peer", id)
	}
	return true
}

// membership gives each admission its number.
type membership struct {
	*member.Membership
	n *Node
}

// Join implements api.Membership.
func (m membership) Join(ctx context.Context, req *pb.JoinRequest) (*pb.JoinResponse, error) {
	if !req.GetEmpty() {
		if err := m.n.checkReplaced(&pb.HelloRequest{NodeId: req.GetNodeId(), ClusterId: m.n.identity.ClusterID(), Admission: req.GetAdmission()}); err != nil {
			return nil, err
		}
	}
	reply, err := m.Membership.Join(ctx, req)
	if err == nil {
		// What took it in is applied here, and came after all that was done about its id before.
		reply.Admission, _ = m.n.machine.Applied()
	}
	return reply, err
}
