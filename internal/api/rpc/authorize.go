// SPDX-License-Identifier: Apache-2.0

package rpc

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/hastate/hastate/internal/peerpb"
	"github.com/hastate/hastate/internal/security/auth"
	"github.com/hastate/hastate/internal/state/feature"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// authorize decides whether a caller may call a method. It runs before the request is decoded.
//
// The node that a client calls authorizes the request, and forwards it with its own certificate.
// No identity travels in metadata, so the leader has none to trust.
func (c *Caller) authorize(ctx context.Context, m *Method) error {
	if c == nil {
		return nil
	}
	c.first.Do(func() {
		c.s.callers.add(c) // before the policy is read, so that no change is missed
		c.updateTrust()    // the handshake may be long ago
	})
	claimed := claimedNode(ctx)
	if m.betweenNodes() {
		if claimed == "" && m.Name == peerpb.PeerService_Hello_FullMethodName && c.who.MayBeNode() {
			return c.checkBlocked(true) // the first Hello names its sender only in the request
		}
		return c.authorizeNode(m, claimed)
	}
	if c.isMember(claimed) {
		return c.checkBlocked(true)
	}
	if c.who.Role != auth.NoRole {
		if err := c.checkBlocked(false); err != nil || slices.ContainsFunc(m.Roles, c.who.Role.Includes) {
			return err
		}
		return c.lacksRole(shortName(m), m.Roles...)
	}
	if c.invalid == nil &&
		c.s.cfg.Policy.FeatureLevel() < feature.Level2 &&
		c.s.hasNodeRole() &&
		c.s.cfg.API.ClusterID() == "" {
		// The entry that sets the cluster ID also says whether roles are enforced.
		return status.Errorf(
			codes.Unavailable,
			"node %s has not joined a cluster yet, and until then answers only certificates that have a role",
			c.s.cfg.NodeID,
		)
	}
	return c.checkBlocked(false)
}

// catchUp brings this node's policy up to date before it authorizes an administrative change, and
// authorizes again. A node that is behind would otherwise forward a revoked caller's request.
func (c *Caller) catchUp(ctx context.Context, m *Method) error {
	if c == nil || !m.Mutates || !m.Audited || Forwarded(ctx) {
		return nil
	}
	if c.s.cfg.Policy.FeatureLevel() < feature.Level2 && !c.s.hasNodeRole() {
		return nil
	}
	if err := c.s.cfg.API.CatchUp(ctx); err != nil {
		return err
	}
	return c.authorize(ctx, m)
}

// authorizeRequest checks what depends on a decoded request.
func (c *Caller) authorizeRequest(m *Method, req proto.Message) error {
	if c == nil {
		return nil
	}
	switch r := req.(type) {
	case *peerpb.HelloRequest:
		return c.authorizeNode(m, r.GetNodeId())
	case *peerpb.JoinRequest:
		return c.authorizeNode(m, r.GetNodeId())
	case *pb.StatusRequest:
		if c.who.Role == auth.App && (r.GetAskOthers() || r.GetWithHash()) {
			return c.lacksRole("the full status", auth.Reader)
		}
	}
	return c.limitRequest(m, req)
}

// blocked returns a denial if the certificate may call nothing. A member's own certificate needs
// no role, so that enforcing roles cannot break the cluster.
func (c *Caller) blocked(member bool) error {
	switch policy := c.s.cfg.Policy; {
	case c.invalid != nil:
		return c.deny(nil, "has an invalid role: %v", c.invalid)
	case c.untrusted.Load() != nil:
		return c.deny(nil, "is no longer trusted: %v", *c.untrusted.Load())
	case policy.CertificateRevoked(c.who.CertID):
		return c.deny(nil, "is revoked")
	case c.who.Role == auth.NoRole && !member && policy.AuthEnforced():
		return c.deny(nil, "has no role, and this cluster enforces roles")
	}
	return nil
}

// checkBlocked is blocked for a call.
func (c *Caller) checkBlocked(member bool) error {
	err := c.blocked(member)
	if err != nil && c.blocked(c.node.Load() != nil) != nil {
		c.closeLater()
	}
	return err
}

func (c *Caller) lacksRole(what string, needed ...auth.Role) error {
	names := make([]string, len(needed))
	for i, role := range needed {
		names[i] = string(role)
	}
	has := "no role"
	if c.who.Role != auth.NoRole {
		has = "the role " + string(c.who.Role)
	}
	return c.deny(names, "has %s, but %s needs the role %s", has, what, strings.Join(names, " or "))
}

// deny returns PERMISSION_DENIED. The message is a sentence about the caller's certificate.
func (c *Caller) deny(neededRoles []string, format string, args ...any) error {
	subject := "a caller without a client certificate"
	if c.who.CertID != "" {
		subject = fmt.Sprintf("certificate %q (ID %s)", c.who.Name, c.who.CertID)
	}
	st := status.New(codes.PermissionDenied, "permission denied: "+subject+" "+fmt.Sprintf(format, args...))
	if detailed, err := st.WithDetails(&pb.AccessDenied{NeededRoles: neededRoles}); err == nil {
		st = detailed
	}
	return st.Err()
}

// shortName returns Service/Method.
func shortName(m *Method) string { return m.Name[strings.LastIndexByte(m.Name, '.')+1:] }

// forwardedKey marks a call that a node has forwarded to the leader.
const forwardedKey = "hastate-forwarded"

// MarkForwarded returns the context for forwarding a call. It drops the client's metadata.
func MarkForwarded(ctx context.Context) context.Context {
	return metadata.NewOutgoingContext(ctx, metadata.Pairs(forwardedKey, "1"))
}

// Forwarded reports whether another node has forwarded this call. Such a call is not forwarded
// again, and that node has audited it. A client that sets the marker is ignored.
func Forwarded(ctx context.Context) bool {
	if len(metadata.ValueFromIncomingContext(ctx, forwardedKey)) == 0 {
		return false
	}
	claimed := claimedNode(ctx)
	c := CallerOf(ctx)
	return claimed != "" && (c == nil || c.who.CertID == "" || c.isMember(claimed))
}

// audit reports a refused call, or a finished call of an audited method, to Config.Audit.
func (s *Server) audit(ctx context.Context, m *Method, req proto.Message, err error) {
	if announcesApply(req) {
		audited := *m
		audited.Audited = true
		m = &audited
	}
	if s.cfg.Audit == nil || status.Code(err) != codes.PermissionDenied && (!m.Audited || Forwarded(ctx)) {
		return
	}
	if !m.Audited {
		req = nil // it may hold a session value
	}
	s.cfg.Audit(ctx, m, CallerOf(ctx).Principal(), remoteAddress(ctx), req, err)
}

// announcesApply reports whether a request is the write with which "hactl apply" enters itself into
// the audit trail. Its other work is done over ssh, where no node sees it.
func announcesApply(req proto.Message) bool {
	put, _ := req.(*pb.PutRequest)
	return put.GetSession().GetGroup() == auth.FleetGroup &&
		strings.HasPrefix(put.GetSession().GetId(), auth.ApplyPrefix)
}
