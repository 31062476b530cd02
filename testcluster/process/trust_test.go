// SPDX-License-Identifier: Apache-2.0

//go:build process

package process

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/status"

	"github.com/hastate/hastate/internal/security/auth"
)

func newRoleCluster(t *testing.T, ca *authority, more ...string) (*cluster, hactl) {
	t.Helper()
	ca.issueRole("admin", auth.Admin)
	c := newCluster(t, options{dial: ca.dialAs("admin"), nodeArgs: func(id string) []string {
		ca.issueRole(id, auth.Node)
		return append(ca.flagsOf(id), more...)
	}})
	return c, hactl{t, append(ca.flagsOf("admin"), "--endpoints", strings.Join(c.endpoints(), ","))}
}

// The old CA is removed too early: the nodes still have certificates from it.
func TestTrust_RemovedCA(t *testing.T) {
	t.Parallel()
	old, next := newRoleAuthority(t), newRoleAuthority(t)
	bundle := t.TempDir() + "/ca.pem"
	trust := func(cas ...*authority) {
		var pem []byte
		for _, ca := range cas {
			data, err := os.ReadFile(ca.file)
			if err != nil {
				t.Fatal(err)
			}
			pem = slices.Concat(pem, data)
		}
		if err := os.WriteFile(bundle, pem, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	trust(old, next)
	c, admin := newRoleCluster(t, old, "--tls-ca", bundle)
	next.issueRole("admin", auth.Admin)
	admin = admin.with("--tls-cert", next.pemOf("admin"), "--tls-key", next.keyOf("admin"))
	conn, err := grpc.NewClient(c.hosts[0].grpc, old.dialAs("admin")...)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = conn.Close() }()
	watch, err := healthpb.NewHealthClient(conn).Watch(within(t), &healthpb.HealthCheckRequest{})
	if err == nil {
		_, err = watch.Recv()
	}
	if err != nil {
		t.Fatal(err)
	}
	trust(next)
	for err == nil {
		_, err = watch.Recv()
	}
	if status.Code(err) != codes.Unavailable {
		t.Errorf("the client of the removed CA was not disconnected: %v", err)
	}
	admin.awaitOutput("related: n1: new TLS connections to", "status", "-o", "wide")
	admin.awaitOutput("fix the CA file, before any node restarts", "status")
	admin.ok("session", "put", "s", "the quorum still works")
	trust(old, next)
	eventually(t, "a clean status", func() error {
		if out := admin.ok("status"); strings.Contains(out, "problem:") {
			return errors.New(out)
		}
		return nil
	})
}

func TestTrust_BackFromRevokingTooManyNodes(t *testing.T) {
	t.Parallel()
	ca := newRoleAuthority(t)
	c, admin := newRoleCluster(t, ca)
	admin.ok("session", "put", "s", "kept")
	leader := c.leader()
	for _, h := range append(c.but(leader), leader) {
		// The last one loses the quorum.
		hactl{t, ca.flagsOf("admin")}.run("auth", "revoke", ca.pemOf(h.id), "--force", "--endpoints", leader.grpc)
	}
	eventually(t, "the lost quorum and its cause", func() error {
		if r := admin.run("status"); r.code == 0 || !strings.Contains(r.stdout, "its certificate is revoked") {
			return fmt.Errorf("%v", r)
		}
		return nil
	})
	for _, h := range c.hosts {
		ca.issueRole(h.id, auth.Node)
	}
	admin.awaitOutput("kept", "session", "get", "s", "--value")
	c.leader()
	admin.ok("session", "put", "s", "writable")
}

func TestTrust_GuardKnowsRenewedCertificates(t *testing.T) {
	t.Parallel()
	ca := newRoleAuthority(t)
	c, _ := newRoleCluster(t, ca)
	renewed := c.but(c.leader())[0].id
	admin := hactl{t, append(ca.flagsOf("admin"), "--endpoints", c.leader().grpc)}
	admin.ok("status")
	if err := os.Rename(ca.pemOf(renewed), ca.pemOf("replaced")); err != nil {
		t.Fatal(err)
	}
	ca.issueRole(renewed, auth.Node)
	admin.awaitOutput("revoked", "auth", "revoke", ca.pemOf("replaced"))
	admin.fails(1, []string{"would be cut off"}, "auth", "revoke", ca.pemOf(renewed))
}
