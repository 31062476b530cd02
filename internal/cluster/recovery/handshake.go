// SPDX-License-Identifier: Apache-2.0

package recovery

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"net"

	"github.com/hastate/hastate/internal/base/sockets"
)

var errHangsUp = errors.New(
	"it answers a TLS handshake but closes the connection: compare the --tls-* settings and certificates of the nodes",
)

// answersTLS reports whether the server at an address presents a certificate. A gRPC error does not
// always tell: a server that rejects this node may close the connection before its alert is read.
func answersTLS(ctx context.Context, address string) bool {
	conn, err := sockets.Dial(ctx, &net.Dialer{}, address)
	if err != nil {
		return false
	}
	defer func() { _ = conn.Close() }()
	host, _, _ := net.SplitHostPort(address) // it was dialed
	// Without roots, every certificate fails verification.
	err = tls.Client(conn, &tls.Config{
		ServerName: host,
		RootCAs:    x509.NewCertPool(),
		MinVersion: tls.VersionTLS13,
	}).HandshakeContext(ctx)
	_, presented := errors.AsType[*tls.CertificateVerificationError](err)
	return presented
}
