// SPDX-License-Identifier: Apache-2.0

package node

import (
	"crypto/tls"
	"crypto/x509"
	"slices"
	"time"

	"google.golang.org/grpc/credentials"

	"github.com/hastate/hastate/internal/security/auth"
	"github.com/hastate/hastate/internal/security/tlscert"
	"github.com/hastate/hastate/internal/status/problem"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// CertificateFiles are files in PEM format.
type CertificateFiles struct {
	Cert string
	Key  string
	// CA are the authorities that the certificates of others must be signed by; empty: nobody is
	// asked for one.
	CA string
	// EvenExpired: one that has expired is used all the same, and shown as a problem.
	EvenExpired bool
}

// Certificate is what is in such files. A running node that has it in Config.Certificates reads
// them again: connections that are made from then on use what is new, and clients that are no
// longer trusted are disconnected.
type Certificate struct{ loaded *tlscert.Certificate }

// OpenCertificate reads the files for the first time. check may refuse a certificate, then and
// later; nil: it need only fit its key and not have ended. The error matches hastate.ErrInvalid.
func OpenCertificate(files CertificateFiles, check func(leaf *x509.Certificate) error) (*Certificate, error) {
	loaded, err := tlscert.Open(tlscert.Files(files), check)
	if err != nil {
		return nil, err
	}
	return &Certificate{loaded: loaded}, nil
}

// Problems lists why peers reject the certificate now or soon will: it is not signed by the CA,
// lacks a key usage, or expires.
func (c *Certificate) Problems() []string { return c.loaded.Problems(time.Now()) }

// Mutual are credentials with which both sides show a certificate that CA has signed.
func (c *Certificate) Mutual() credentials.TransportCredentials { return c.loaded.Mutual() }

// Serving is for a server of HTTP that asks its clients for no certificate.
func (c *Certificate) Serving() *tls.Config { return c.loaded.Serving() }

func (c *Certificate) sum() []byte { return c.loaded.Sum() }

// certificates are those that the node reloads.
func (c Config) certificates() (all []*tlscert.Certificate) {
	for _, cert := range c.Certificates {
		all = append(all, cert.loaded)
	}
	return all
}

// mutualCertificate returns the one of Certificates that is for mutual TLS, or nil.
func (c Config) mutualCertificate() *tlscert.Certificate {
	for _, cert := range c.Certificates {
		if cert.loaded.MutualLeaf() != nil {
			return cert.loaded
		}
	}
	return nil
}

// reloader tells the other nodes of a new certificate at once: their gates know the one here by its
// hash.
func (n *Node) reloader() *tlscert.Reloader {
	return tlscert.NewReloader(n.cfg.certificates(), n.discovery.CertificateChanged, n.log)
}

// certificateWarnings names this node's certificates that expire soon, until they are problems.
func (n *Node) certificateWarnings() (warnings []string) {
	const advice = "renew it, which needs no restart; in a fleet, 'hactl apply' does that"
	for _, c := range n.cfg.certificates() {
		if warning := c.Warning(time.Now()); warning != "" {
			warnings = append(warnings, n.cfg.NodeID+": "+warning+": "+advice)
		}
	}
	return slices.Compact(warnings) // the gate may have the same file
}

// clientCertificates returns those that clients have presented to this node.
func (n *Node) clientCertificates() []*pb.ClientCertificate { return n.grpcServer.ClientCertificates() }

// revocationProblems has one if this node's own certificate is revoked.
func (n *Node) revocationProblems() []problem.Problem {
	if own := n.cfg.nodeCertificate(); own != nil && n.machine.CertificateRevoked(auth.CertID(own)) {
		return []problem.Problem{
			problem.New(problem.CertificateRevoked, problem.Subject{},
				"its certificate is revoked, so other nodes refuse it").
				Fix("replace its files with a new certificate, which needs neither a restart nor a quorum"),
		}
	}
	return nil
}
