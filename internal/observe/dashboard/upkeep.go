// SPDX-License-Identifier: Apache-2.0

package dashboard

import (
	"cmp"
	"context"
	"crypto/x509"
	"errors"
	"slices"
	"strings"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/peer"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/client"
	"github.com/hastate/hastate/internal/security/auth"
	"github.com/hastate/hastate/internal/security/clientcerts"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

const backupLimit = 3

func (s *Server) backups(ctx context.Context, _ string) (any, error) {
	if !s.may(auth.Operator) { // each refused poll would be audited
		return nil, notice("Listing backups needs the operator role.")
	}
	resp, err := call(
		ctx,
		s.nodes.client(),
		client.Once,
		pb.NewBackupServiceClient,
		pb.BackupServiceClient.ListBackups,
		&pb.ListBackupsRequest{},
	)
	// A store's failure has that code too.
	if errors.Is(err, hastate.ErrPrecondition) && strings.Contains(err.Error(), "not configured") {
		return nil, notice(hastate.Reason(err))
	}
	if err != nil {
		return nil, err
	}
	own := slices.DeleteFunc(resp.GetBackups(), func(b *pb.Backup) bool {
		return b.GetClusterId() != resp.GetClusterId()
	})
	resp.Backups = own[:min(len(own), backupLimit)]
	return resp, nil
}

type certificateView struct {
	Name  string
	Level string
	// Expires is in Unix milliseconds, and 0 if the node did not respond.
	Expires int64
}

func newCertificateView(name string, cert *x509.Certificate) certificateView {
	v := certificateView{Name: name, Level: good, Expires: cert.NotAfter.UnixMilli()}
	switch now := time.Now(); {
	case !now.Before(cert.NotAfter):
		v.Level = bad
	case now.After(auth.ExpiryWarning(cert, cert.NotAfter)):
		v.Level = warning
	}
	return v
}

func newClientCertificateView(c *pb.ClientCertificate) certificateView {
	v := certificateView{Name: "Client " + c.GetName() + " at " + c.GetAddress(), Expires: c.GetExpiresUnixMs()}
	switch {
	case c.GetRejected():
		v.Level = bad
	case c.GetExpiring():
		v.Level = warning
	default:
		v.Level = good
	}
	return v
}

// certificates lists the expiry of the caller's certificate, of each node's and client's, and of the CAs.
func (s *Server) certificates(ctx context.Context, _ string) (any, error) {
	if s.tls == nil {
		return nil, notice("This connection does not use TLS.")
	}
	_, _, st := s.nodes.snapshot()
	chains := make([][]*x509.Certificate, len(st.GetMembers()))
	var handshakes sync.WaitGroup
	for i, m := range st.GetMembers() {
		handshakes.Go(func() { chains[i] = s.nodes.chain(ctx, m) })
	}
	handshakes.Wait()
	var views, authorities []certificateView
	for _, own := range s.tls.Certificates {
		views = append(views, newCertificateView("Yours ("+s.caller.Name+")", own.Leaf))
	}
	for i, chain := range chains {
		name := "Node " + st.GetMembers()[i].GetNodeId()
		if len(chain) == 0 {
			views = append(views, certificateView{Name: name, Level: unknown})
			continue
		}
		views = append(views, newCertificateView(name, chain[0]))
		for _, ca := range chain[1:] {
			if v := newCertificateView(ca.Subject.CommonName, ca); !slices.Contains(authorities, v) {
				authorities = append(authorities, v)
			}
		}
	}
	for _, c := range st.GetClientCertificates() {
		if c.GetId() != s.caller.CertID && (c.GetExpiring() || clientcerts.InUse(c)) {
			views = append(views, newClientCertificateView(c))
		}
	}
	return splitCertificates(append(views, authorities...)), nil
}

type certificatesView struct {
	Listed []certificateView
	// Valid share one line. The first to expire is first.
	Valid []certificateView
}

func splitCertificates(all []certificateView) (v certificatesView) {
	for _, certificate := range all {
		if certificate.Level == good {
			v.Valid = append(v.Valid, certificate)
		} else {
			v.Listed = append(v.Listed, certificate)
		}
	}
	slices.SortStableFunc(v.Valid, func(a, b certificateView) int { return cmp.Compare(a.Expires, b.Expires) })
	return v
}

// chain returns the verified certificate chain of a member, or nil. It makes a new connection,
// because an open one would not show a renewed certificate.
func (n *nodes) chain(ctx context.Context, m *pb.Member) []*x509.Certificate {
	if !m.GetReachable() {
		return nil
	}
	c, err := n.dial(m.GetAddress())
	if err != nil {
		return nil
	}
	defer func() { _ = c.Close() }()
	var p peer.Peer
	_, err = call(
		ctx,
		c,
		client.Repeatable,
		pb.NewClusterServiceClient,
		pb.ClusterServiceClient.Status,
		&pb.StatusRequest{OnlyLeader: true},
		grpc.Peer(&p),
	)
	if info, ok := p.AuthInfo.(credentials.TLSInfo); err == nil && ok && len(info.State.VerifiedChains) > 0 {
		return info.State.VerifiedChains[0]
	}
	return nil
}
