// SPDX-License-Identifier: Apache-2.0

package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/grpc"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/client"
	"github.com/hastate/hastate/internal/security/auth"
	"github.com/hastate/hastate/internal/security/pki"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

func (a *app) authCmd() *cobra.Command {
	return noun(
		"auth",
		"Show your role, enforce roles and revoke certificates",
		a.whoamiCmd(),
		a.enforceCmd(),
		a.revokeCmd(),
		a.unrevokeCmd(),
		a.revokedCmd(),
	)
}

// callAuth calls one method of AuthService.
func callAuth[Req, Resp any](a *app, cmd *cobra.Command, kind client.Kind, req Req,
	method func(pb.AuthServiceClient, context.Context, Req, ...grpc.CallOption) (Resp, error),
) (Resp, error) {
	return call(a, cmd, kind, client.DefaultTimeout, unary(pb.NewAuthServiceClient, method, req))
}

func (a *app) whoamiCmd() *cobra.Command {
	return &cobra.Command{
		Use: "whoami", Short: "Show the name and role that the cluster sees in your certificate", Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			resp, err := callAuth(a, cmd, client.Repeatable, &pb.WhoAmIRequest{}, pb.AuthServiceClient.WhoAmI)
			if err != nil {
				return err
			}
			return a.print(resp, func(t table) {
				if resp.GetCertificateId() == "" {
					t.line("no client certificate: this connection has full access")
					return
				}
				t.line("name: %s", resp.GetName())
				t.line("role: %s", cmp.Or(resp.GetRole(), "none (full access until roles are enforced)"))
				t.line("groups: %s", cmp.Or(strings.Join(resp.GetGroups(), ", "), "all"))
				t.line("certificate ID: %s", resp.GetCertificateId())
				t.line("roles enforced: %t", resp.GetEnforced())
			})
		},
	}
}

func (a *app) enforceCmd() *cobra.Command {
	var off bool
	cmd := &cobra.Command{
		Use: "enforce", Short: "Refuse client certificates that have no role", Args: cobra.NoArgs,
		Long: `Make all nodes refuse client certificates that have no role, and close their
connections. Give every client a certificate with a role first; 'hactl status' names
those that are connected without one. Current members keep working with their
certificates, but a new node needs the role node.

You need a certificate with the role admin. --off undoes it.`,
		RunE: func(cmd *cobra.Command, _ []string) error {
			resp, err := callAuth(a, cmd, client.Repeatable, &pb.EnforceRequest{Off: off}, pb.AuthServiceClient.Enforce)
			if err != nil {
				return err
			}
			return a.print(resp, func(t table) {
				if resp.GetEnforced() {
					t.line("roles are enforced: certificates without a role are refused")
				} else {
					t.line("roles are not enforced: certificates without a role have full access")
				}
			})
		},
	}
	cmd.Flags().BoolVar(&off, "off", false, "accept certificates without a role again")
	return cmd
}

func (a *app) revokeCmd() *cobra.Command {
	var force bool
	cmd := &cobra.Command{
		Use: "revoke FILE|ID", Short: "Block a certificate on all nodes", Args: exactly(1),
		Long: `Make all nodes refuse a certificate, and close its connections. Give its PEM file, or
its ID from 'hactl cert list', 'hactl auth whoami' or a node's audit log.

You cannot revoke your own certificate. For a node that is compromised, remove the
member first: the leader sends data to a member for as long as it is one.`,
		RunE: func(cmd *cobra.Command, args []string) error {
			cert, err := namedCertificate(args[0])
			if err != nil {
				return err
			}
			req := &pb.RevokeRequest{CertificateId: cert.ID, Name: cert.Name, Force: force}
			resp, err := callAuth(a, cmd, client.Repeatable, req, pb.AuthServiceClient.Revoke)
			if err != nil {
				return err
			}
			return a.print(resp, func(t table) {
				t.line("revoked certificate %s", strings.TrimSpace(cert.ID+" "+cert.Name))
			})
		},
	}
	cmd.Flags().BoolVar(&force, "force", false, "revoke it even if a member uses it, which cuts that member off")
	return cmd
}

func (a *app) unrevokeCmd() *cobra.Command {
	return &cobra.Command{
		Use: "unrevoke FILE|ID", Short: "Accept a revoked certificate again", Args: exactly(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			cert, err := namedCertificate(args[0])
			if err != nil {
				return err
			}
			resp, err := callAuth(
				a,
				cmd,
				client.Once,
				&pb.UnrevokeRequest{CertificateId: cert.ID},
				pb.AuthServiceClient.Unrevoke,
			)
			if errors.Is(err, hastate.ErrNotFound) {
				return adviceError{err, "'hactl auth revoked' lists the revoked certificates"}
			}
			if err != nil {
				return err
			}
			return a.print(resp, func(t table) { t.line("certificate %s is no longer revoked", cert.ID) })
		},
	}
}

func (a *app) revokedCmd() *cobra.Command {
	return &cobra.Command{
		Use: "revoked", Aliases: []string{"list"}, Short: "List the revoked certificates", Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			resp, err := callAuth(a, cmd, client.Repeatable, &pb.ListRevokedRequest{}, pb.AuthServiceClient.ListRevoked)
			if err != nil {
				return err
			}
			return a.print(resp, func(t table) {
				t.head("ID", "NAME", "REVOKED", "BY")
				for _, c := range resp.GetCertificates() {
					t.row(
						c.GetId(),
						c.GetName(),
						time.UnixMilli(c.GetRevokedUnixMs()).UTC().Format(time.RFC3339),
						c.GetRevokedBy(),
					)
				}
			})
		},
	}
}

// namedCertificate returns the certificate that an argument names by its ID or its file.
func namedCertificate(arg string) (pki.Info, error) {
	if id := strings.ToLower(strings.TrimSpace(arg)); auth.CheckCertID(id) == nil {
		return pki.Info{ID: id}, nil
	}
	cert, err := pki.Read(arg)
	if err != nil {
		return cert, usageError{
			fmt.Errorf("%q is neither a certificate ID (32 hex digits) nor a certificate file: %w", arg, err),
		}
	}
	if cert.Role == pki.CAName && len(cert.Hosts) == 0 {
		return cert, usagef(
			"%s is a CA, and revoking it would block none of its certificates: remove it from --tls-ca instead",
			arg,
		)
	}
	return cert, nil
}
