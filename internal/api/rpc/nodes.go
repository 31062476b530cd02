// SPDX-License-Identifier: Apache-2.0

package rpc

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/hashicorp/raft"

	"github.com/hastate/hastate/internal/peerpb"
	"github.com/hastate/hastate/internal/security/auth"
	"github.com/hastate/hastate/transport"
)

// claimedNode returns the node that a call says it is from. Only the certificate can confirm it.
func claimedNode(ctx context.Context) string { return string(transport.Sender(ctx)) }

// authorizeNode admits a call between nodes if the certificate names the node that it claims to be.
//
// A certificate without a role may be any client's, so it must also name a member. A stranger may
// only ask, join, and take part in Raft while this node has no leader: a node that is new or
// behind does not know all members. It needs a server certificate for that, as every node has.
func (c *Caller) authorizeNode(m *Method, id string) error {
	if c.isMember(id) {
		return c.checkBlocked(true)
	}
	if err := c.checkBlocked(false); err != nil {
		return err
	}
	switch {
	case c.who.CertID == "" && !c.s.hasOwnCertificate():
		return nil // an embedding program has set up TLS without client certificates
	case !c.who.MayBeNode(), id == "" && c.who.Role != auth.Node:
		return c.lacksRole(shortName(m), auth.Node)
	case !c.who.NamesNode(id):
		return c.deny(nil, "does not name the calling node %.128q, which %s needs", id, shortName(m))
	case c.who.CanServe() &&
		(m.Audience == Query ||
			m.Name == peerpb.PeerService_Join_FullMethodName ||
			m.Audience == Raft && c.s.leader() == ""):
		return nil
	}
	return c.lacksRole(shortName(m)+" from a node that is not a member", auth.Node)
}

// isMember reports whether the caller has the rights of the node id: its certificate names that
// node, and either it has the role node or the node is a member.
func (c *Caller) isMember(id string) bool {
	if id == "" {
		return false
	}
	if proved := c.node.Load(); proved != nil && *proved == id {
		return true
	}
	if !c.who.MayBeNode() || !c.who.NamesNode(id) {
		return false
	}
	if c.who.Role != auth.Node && !c.s.inConfiguration(id) && id != c.s.leader() {
		return false
	}
	c.node.Store(&id)
	if c.blocked(true) == nil {
		c.s.noteCertificate(id, c.who.CertID)
	}
	return true
}

func (s *Server) leader() string {
	_, id := s.cfg.Raft.LeaderWithID()
	return string(id)
}

func (s *Server) inConfiguration(id string) bool {
	servers := s.cfg.Raft.GetConfiguration().Configuration().Servers
	return slices.ContainsFunc(servers, func(server raft.Server) bool { return string(server.ID) == id })
}

func (s *Server) hasOwnCertificate() bool { return s.cfg.Certificate() != nil }

func (s *Server) hasNodeRole() bool { return auth.HasNodeRole(s.cfg.Certificate()) }

// maxMemberCerts is the size at which the certificates of nodes that are not members are dropped.
const maxMemberCerts = 256

func (s *Server) noteCertificate(node, certID string) {
	s.callers.mu.Lock()
	defer s.callers.mu.Unlock()
	if len(s.callers.memberCerts) >= maxMemberCerts {
		maps.DeleteFunc(s.callers.memberCerts, func(id, _ string) bool { return !s.inConfiguration(id) })
	}
	s.callers.memberCerts[node] = certID
}

// MemberUsing returns a member that uses a certificate, as far as this node has seen, or "".
func (c *Caller) MemberUsing(certID string) string {
	s := c.s
	if own := s.cfg.Certificate(); own != nil && auth.CertID(own) == certID {
		return s.cfg.NodeID
	}
	s.callers.mu.Lock()
	defer s.callers.mu.Unlock()
	for node, id := range s.callers.memberCerts {
		if id == certID && s.inConfiguration(node) {
			return node
		}
	}
	return ""
}

// maxNamesInWarning bounds the certificates that the warning about missing roles names.
const maxNamesInWarning = 5

// roleWarning says that certificates without a role are accepted, and which are connected.
func (s *Server) roleWarning() string {
	var names []string
	members := s.cfg.Raft.GetConfiguration().Configuration().Servers
	for _, c := range s.callers.list() {
		if c.who.Role != auth.NoRole || !c.who.MayBeNode() {
			continue
		}
		if !slices.ContainsFunc(members, func(m raft.Server) bool { return c.who.NamesNode(string(m.ID)) }) {
			names = append(names, fmt.Sprintf("%.64q", c.who.Name))
		}
	}
	slices.Sort(names)
	if names = slices.Compact(names); len(names) > maxNamesInWarning {
		names = append(names[:maxNamesInWarning], "others")
	}
	connected := ""
	if len(names) > 0 {
		connected = fmt.Sprintf(" (connected to %s: %s)", s.cfg.NodeID, strings.Join(names, ", "))
	}
	return "certificates without a role have full access" + connected +
		": give each client a role, then run 'hactl auth enforce'"
}
