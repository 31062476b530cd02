// SPDX-License-Identifier: Apache-2.0

package rpc

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"net"

	"github.com/hastate/hastate/internal/security/auth"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// expiredVerifier is implemented by server credentials that can tell whether a rejected certificate
// has only expired.
type expiredVerifier interface {
	// ExpiredChain returns nil unless the certificate was valid until it expired.
	ExpiredChain(presented []*x509.Certificate) []*x509.Certificate
}

// ClientCertificates returns the certificates that clients have presented lately.
func (s *Server) ClientCertificates() []*pb.ClientCertificate { return s.clients.List() }

// noteCertificate records that the caller's certificate is in use. Nodes report their own.
func (c *Caller) noteCertificate() {
	chains := c.State.VerifiedChains
	isNode := c.who.Role == auth.Node || c.node.Load() != nil
	if len(chains) == 0 || c.untrusted.Load() != nil || isNode || c.namesMember() {
		return
	}
	c.s.clients.See(c.who, chains[0], c.conn.RemoteAddr())
}

// noteRejected records a client whose handshake has failed because its certificate
// has expired. The problem would otherwise vanish with the client.
func (s *Server) noteRejected(from net.Addr, handshakeErr error) {
	rejected, isRejection := errors.AsType[*tls.CertificateVerificationError](handshakeErr)
	verifier, canVerify := s.cfg.Credentials.(expiredVerifier)
	if !isRejection || !canVerify {
		return
	}
	chain := verifier.ExpiredChain(rejected.UnverifiedCertificates)
	if chain == nil {
		return
	}
	if who, err := auth.FromCertificate(chain[0]); err == nil && who.Role != auth.Node {
		s.clients.See(who, chain, from)
	}
}
