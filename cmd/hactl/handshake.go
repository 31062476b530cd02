// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"net"

	"github.com/hastate/hastate/internal/base/sockets"
)

// tlsError: a node is there, and no connection to it can be made, however often it is tried.
type tlsError struct {
	endpoint string
	why      string
	advice   string
	// err is what the other side, or the check of its certificate, says; nil: nothing.
	err error
}

func (e tlsError) Error() string {
	if e.err == nil {
		return e.endpoint + e.why
	}
	return e.endpoint + e.why + ": " + e.err.Error()
}

func (e tlsError) Unwrap() error { return e.err }

// checkTLS makes a connection as the client does, and is nil if that works, or if it cannot be told
// why not. secure is nil for one without TLS.
func checkTLS(ctx context.Context, endpoint string, secure *tls.Config) error {
	raw, err := sockets.Dial(ctx, &net.Dialer{}, endpoint)
	if err != nil {
		return nil
	}
	defer func() { _ = raw.Close() }()
	defer context.AfterFunc(ctx, func() { _ = raw.Close() })() // one that is frozen says nothing
	//nolint:gosec // nothing is sent: it only shows whether the node has TLS
	config := &tls.Config{InsecureSkipVerify: true}
	if secure != nil {
		config = secure.Clone()
	}
	config.NextProtos = []string{"h2"}
	if host, _, err := net.SplitHostPort(endpoint); err == nil {
		config.ServerName = host
	}
	conn := tls.Client(raw, config)
	err = conn.HandshakeContext(ctx)
	if secure == nil {
		if err != nil {
			return nil
		}
		return tlsError{
			endpoint: endpoint,
			why:      " wants TLS",
			advice:   "give --tls-ca, --tls-cert and --tls-key, or --context for those of a context",
		}
	}
	if err == nil { // the node has not looked at our certificate yet
		_, err = conn.Read(make([]byte, 1))
		return refusal(endpoint, err)
	}
	var (
		plain   tls.RecordHeaderError
		invalid *tls.CertificateVerificationError
		ended   x509.CertificateInvalidError
	)
	switch {
	case errors.As(err, &plain):
		return tlsError{
			endpoint: endpoint,
			why:      " has no TLS",
			advice:   "omit the TLS flags, or choose another --context; a remote host also needs --plaintext",
		}
	case errors.As(err, &ended) && ended.Reason == x509.Expired:
		return tlsError{
			endpoint,
			" presents a certificate that cannot be used",
			"in a fleet, run 'hactl apply'; otherwise replace the certificate files on each node, which needs no restart",
			ended,
		}
	case errors.As(err, &invalid):
		return tlsError{
			endpoint,
			" presents a certificate that fails verification against --tls-ca",
			"use the CA that signed the node certificates, and endpoint names that those certificates contain",
			invalid.Err,
		}
	}
	return refusal(endpoint, err)
}

// refusal is nil unless the node has said what is wrong with our certificate.
func refusal(endpoint string, err error) error {
	var said *net.OpError
	if !errors.As(err, &said) || said.Op != "remote error" {
		return nil
	}
	return tlsError{
		endpoint,
		" refuses the certificate of hactl",
		"give --tls-cert and --tls-key with an unexpired certificate that the nodes' CA signed",
		said.Err,
	}
}
