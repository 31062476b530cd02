// SPDX-License-Identifier: Apache-2.0

package api

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/api/rpc"
	"github.com/hastate/hastate/internal/security/auth"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

type authServer struct {
	pb.UnimplementedAuthServiceServer
	s *Services
}

// CatchUp implements rpc.API.
func (s *Services) CatchUp(ctx context.Context) error {
	if _, leads := s.leader(); leads {
		return nil // a leader with a slow disk must still be able to hand over
	}
	return s.confirm(ctx)
}

func (x *authServer) WhoAmI(ctx context.Context, _ *pb.WhoAmIRequest) (*pb.WhoAmIResponse, error) {
	if x.s.ClusterID() == "" { // the entry that sets the ID also says whether roles are enforced
		return nil, x.s.notLeader()
	}
	who := rpc.CallerOf(ctx).Principal()
	return &pb.WhoAmIResponse{
		Name:          strings.ToValidUTF8(who.Name, "?"),
		Role:          string(who.Role),
		Groups:        who.Groups,
		CertificateId: who.CertID,
		Enforced:      x.s.cfg.Policy.AuthEnforced(),
	}, nil
}

func (x *authServer) Enforce(ctx context.Context, req *pb.EnforceRequest) (*pb.EnforceResponse, error) {
	enforced := !req.GetOff()
	if enforced {
		who, err := certifiedCaller(ctx, "enforcing roles")
		if err != nil {
			return nil, err
		}
		if who.Role == auth.NoRole {
			return nil, fmt.Errorf("%w: enforcing roles would lock you out, because your certificate %q has no role: "+
				"use a certificate with the role admin",
				hastate.ErrPrecondition, who.Name)
		}
	}
	cmd := &pb.Command{Op: &pb.Command_SetAuthEnforced{SetAuthEnforced: &pb.SetAuthEnforced{Enforced: enforced}}}
	if err := x.change(ctx, cmd); err != nil {
		return nil, err
	}
	return &pb.EnforceResponse{Enforced: enforced}, nil
}

func (x *authServer) Revoke(ctx context.Context, req *pb.RevokeRequest) (*pb.RevokeResponse, error) {
	const what = "revoking a certificate"
	id := req.GetCertificateId()
	if err := first(checkCertID(id), checkText("name", req.GetName(), hastate.MaxTextBytes)); err != nil {
		return nil, err
	}
	who, err := certifiedCaller(ctx, what)
	if err != nil {
		return nil, err
	}
	if id == who.CertID {
		return nil, fmt.Errorf(
			"%w: revoking your own certificate would lock you out: revoke it with another admin certificate",
			hastate.ErrPrecondition,
		)
	}
	if member := rpc.CallerOf(ctx).MemberUsing(id); member != "" && !req.GetForce() {
		return nil, fmt.Errorf("%w: member %s uses this certificate and would be cut off: "+
			"remove the member first, or give it a new certificate and wait 10 seconds, or use --force",
			hastate.ErrPrecondition, member)
	}
	by := strings.ToValidUTF8(who.Name[:min(len(who.Name), hastate.MaxTextBytes)], "")
	revoked := &pb.RevokedCertificate{Id: id, Name: req.GetName(), RevokedBy: by}
	err = x.change(ctx, &pb.Command{
		Op: &pb.Command_RevokeCertificate{RevokeCertificate: &pb.RevokeCertificate{Certificate: revoked}},
	})
	if err != nil {
		return nil, err
	}
	all := x.s.cfg.Policy.RevokedCertificates()
	if i := slices.IndexFunc(all, func(c *pb.RevokedCertificate) bool { return c.GetId() == id }); i >= 0 {
		revoked = all[i] // it has the time
	}
	return &pb.RevokeResponse{Certificate: revoked}, nil
}

func (x *authServer) Unrevoke(ctx context.Context, req *pb.UnrevokeRequest) (*pb.UnrevokeResponse, error) {
	if err := checkCertID(req.GetCertificateId()); err != nil {
		return nil, err
	}
	cmd := &pb.Command{
		Op: &pb.Command_UnrevokeCertificate{UnrevokeCertificate: &pb.UnrevokeCertificate{Id: req.GetCertificateId()}},
	}
	if err := x.change(ctx, cmd); err != nil {
		return nil, err
	}
	return &pb.UnrevokeResponse{}, nil
}

func (x *authServer) ListRevoked(ctx context.Context, _ *pb.ListRevokedRequest) (*pb.ListRevokedResponse, error) {
	if err := x.s.cfg.Reader.Read(ctx); err != nil {
		return nil, err
	}
	return &pb.ListRevokedResponse{Certificates: x.s.cfg.Policy.RevokedCertificates()}, nil
}

// change commits a change of the policy and waits until this node has applied it.
func (x *authServer) change(ctx context.Context, cmd *pb.Command) error {
	_, err := x.s.proposeAndWait(ctx, cmd, "")
	return err
}

// certifiedCaller refuses a change that has no effect without client certificates.
func certifiedCaller(ctx context.Context, what string) (auth.Principal, error) {
	who := rpc.CallerOf(ctx).Principal()
	if who.CertID == "" {
		return who, fmt.Errorf("%w: %s needs mutual TLS, and this connection has no client certificate",
			hastate.ErrPrecondition, what)
	}
	return who, nil
}

func checkCertID(id string) error {
	if err := auth.CheckCertID(id); err != nil {
		return invalid("certificate_id: %v", err)
	}
	return nil
}
