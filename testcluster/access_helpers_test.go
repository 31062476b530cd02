// SPDX-License-Identifier: Apache-2.0

package testcluster

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"errors"
	"net"
	"net/url"
	"os"
	"path/filepath"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"

	"github.com/hastate/hastate/internal/base/sockets"
	"github.com/hastate/hastate/internal/security/auth"
	"github.com/hastate/hastate/internal/security/pki"
	"github.com/hastate/hastate/internal/testutil/wait"
	"github.com/hastate/hastate/node"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// testCA issues certificates into a directory.
type testCA struct {
	t   *testing.T
	dir string
}

func newTestCA(t *testing.T) testCA {
	t.Helper()
	ca := testCA{t, t.TempDir()}
	if _, err := pki.Init(ca.dir, time.Hour); err != nil {
		t.Fatal(err)
	}
	return ca
}

func (ca testCA) files(name string) node.CertificateFiles {
	return node.CertificateFiles{
		Cert: filepath.Join(ca.dir, name+".pem"),
		Key:  filepath.Join(ca.dir, name+".key"),
		CA:   filepath.Join(ca.dir, "ca.pem"),
	}
}

func (ca testCA) load(name string) tls.Certificate {
	ca.t.Helper()
	pair, err := tls.LoadX509KeyPair(ca.files(name).Cert, ca.files(name).Key)
	if err != nil {
		ca.t.Fatal(err)
	}
	return pair
}

// issue makes a certificate as 'hactl cert issue' does.
func (ca testCA) issue(name string, role auth.Role, groups ...string) tls.Certificate {
	ca.t.Helper()
	_, err := pki.Issue(ca.dir, pki.Request{Name: name, Role: role, Groups: groups, ValidFor: time.Hour, Replace: true})
	if err != nil {
		ca.t.Fatal(err)
	}
	return ca.load(name)
}

// sign makes a certificate that 'hactl cert issue' would not. It has name as a DNS name, and
// without a usage it is valid for servers too.
func (ca testCA) sign(name, uri string, usage ...x509.ExtKeyUsage) tls.Certificate {
	ca.t.Helper()
	template := &x509.Certificate{
		Subject: pkix.Name{CommonName: name}, DNSNames: []string{name}, IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1)},
		NotBefore: time.Now().Add(-time.Minute), NotAfter: time.Now().Add(time.Hour), ExtKeyUsage: usage,
	}
	if u, _ := url.Parse(uri); uri != "" {
		template.URIs = []*url.URL{u}
	}
	parent, files := ca.load(pki.CAName), ca.files(name)
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		ca.t.Fatal(err)
	}
	der, certErr := x509.CreateCertificate(rand.Reader, template, parent.Leaf, key.Public(), parent.PrivateKey)
	keyDER, keyErr := x509.MarshalPKCS8PrivateKey(key)
	err = errors.Join(certErr, keyErr,
		os.WriteFile(files.Cert, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}), 0o600),
		os.WriteFile(files.Key, pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: keyDER}), 0o600))
	if err != nil {
		ca.t.Fatal(err)
	}
	return ca.load(name)
}

// secure gives a node the certificate that has its name.
func (ca testCA) secure(cfg *node.Config) {
	ca.t.Helper()
	cert, err := node.OpenCertificate(ca.files(cfg.NodeID), nil)
	if err != nil {
		ca.t.Fatal(err)
	}
	cfg.ServerTLS, cfg.ClientTLS, cfg.Certificates = cert.Mutual(), cert.Mutual(), []*node.Certificate{cert}
}

// dialOption presents cert, regardless of its issuer.
func (ca testCA) dialOption(cert tls.Certificate) grpc.DialOption {
	roots := x509.NewCertPool()
	roots.AddCert(ca.load(pki.CAName).Leaf)
	return grpc.WithTransportCredentials(credentials.NewTLS(&tls.Config{
		RootCAs:              roots,
		MinVersion:           tls.VersionTLS13,
		GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return &cert, nil },
	}))
}

// secureCluster is a cluster with mutual TLS and no model servers.
type secureCluster struct {
	*Cluster
	testCA
	admin tls.Certificate
}

// newSecureCluster starts three nodes. Their certificates have the role node, except for those
// listed.
func newSecureCluster(t *testing.T, withoutRole ...string) *secureCluster {
	t.Helper()
	ca := newTestCA(t)
	for _, id := range []string{"n1", "n2", "n3"} {
		ca.issue(id, auth.Node)
	}
	for _, id := range withoutRole {
		ca.sign(id, "")
	}
	c := &secureCluster{
		Cluster: New(t, Options{NoInstances: true, Configure: ca.secure}),
		testCA:  ca,
		admin:   ca.issue("admin", auth.Admin),
	}
	c.WaitLeader()
	c.awaitPolicy(func(m *Member) bool { return m.Node().Machine().ClusterID() != "" })
	return c
}

func (c *secureCluster) dial(m *Member, cert tls.Certificate) *grpc.ClientConn {
	c.t.Helper()
	conn, err := grpc.NewClient(
		"passthrough:///"+m.Config().Listen,
		sockets.GRPCDialer(),
		c.dialOption(cert),
		grpc.WithAuthority(m.ID),
	)
	if err != nil {
		c.t.Fatal(err)
	}
	c.t.Cleanup(func() { _ = conn.Close() })
	return conn
}

func (c *secureCluster) awaitPolicy(applied func(*Member) bool) {
	c.t.Helper()
	wait.Until(c.t, Patience, func() error {
		for _, m := range c.Running() {
			if !applied(m) {
				return errors.New(m.ID + " has not applied the change")
			}
		}
		return nil
	})
}

// asAdmin repeats a call of AuthService until it succeeds, because the leader may change.
func (c *secureCluster) asAdmin(call func(context.Context, pb.AuthServiceClient) error) {
	c.t.Helper()
	service := pb.NewAuthServiceClient(c.dial(c.WaitLeader(), c.admin))
	wait.Until(c.t, Patience, func() error { return call(c.t.Context(), service) })
}

func (c *secureCluster) enforce(on bool) {
	c.t.Helper()
	c.asAdmin(func(ctx context.Context, service pb.AuthServiceClient) error {
		_, err := service.Enforce(ctx, &pb.EnforceRequest{Off: !on})
		return err
	})
	c.awaitPolicy(func(m *Member) bool { return m.Node().Machine().AuthEnforced() == on })
}

func (c *secureCluster) revoke(cert tls.Certificate) {
	c.t.Helper()
	id := auth.CertID(cert.Leaf)
	c.asAdmin(func(ctx context.Context, service pb.AuthServiceClient) error {
		_, err := service.Revoke(ctx, &pb.RevokeRequest{CertificateId: id})
		return err
	})
	c.awaitPolicy(func(m *Member) bool { return m.Node().Machine().CertificateRevoked(id) })
}
