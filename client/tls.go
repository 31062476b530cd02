// SPDX-License-Identifier: Apache-2.0

package client

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"os"
	"sync/atomic"

	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/hastate/hastate"
)

// TLS names PEM files, such as those of 'hactl cert issue'. They are read again for each new
// connection, so a renewal needs no restart. While they are unusable, the last good ones are used.
type TLS struct {
	// CA has the cluster's CA. The default is the system's CAs.
	CA string
	// Cert has the client's certificate.
	Cert string
	// Key has that certificate's key.
	Key string
}

func (t TLS) read() (*tls.Config, error) {
	if (t.Cert == "") != (t.Key == "") {
		return nil, errors.New("the certificate and its key must be given together")
	}
	config := &tls.Config{MinVersion: tls.VersionTLS13}
	if t.CA != "" {
		pem, err := os.ReadFile(t.CA)
		if err != nil {
			return nil, fmt.Errorf("read the CA: %w", err)
		}
		config.RootCAs = x509.NewCertPool()
		if !config.RootCAs.AppendCertsFromPEM(pem) {
			return nil, fmt.Errorf("%s has no PEM certificate", t.CA)
		}
	}
	if t.Cert != "" {
		pair, err := tls.LoadX509KeyPair(t.Cert, t.Key)
		if err != nil {
			return nil, fmt.Errorf("load %s and %s: %w", t.Cert, t.Key, err)
		}
		// GODEBUG can keep Leaf from being set. LoadX509KeyPair has parsed it without an error.
		pair.Leaf, _ = x509.ParseCertificate(pair.Certificate[0])
		config.Certificates = []tls.Certificate{pair}
	}
	return config, nil
}

// transportCredentials returns those that apply unless DialOptions has others.
func (o *Options) transportCredentials() (credentials.TransportCredentials, error) {
	switch {
	case o.TLS != TLS{}:
		config, err := o.TLS.read()
		if err != nil {
			return nil, fmt.Errorf("%w: TLS: %w", hastate.ErrInvalid, err)
		}
		creds := &fileCredentials{TransportCredentials: credentials.NewTLS(config), files: o.TLS}
		creds.lastGood.Store(config)
		return creds, nil
	case o.AllowPlaintext:
		return insecure.NewCredentials(), nil
	default:
		return newLocalPlaintext(), nil
	}
}

// fileCredentials follow their files.
type fileCredentials struct {
	credentials.TransportCredentials

	files TLS
	// lastGood is their content when it was last usable. A renewal replaces one file at a time.
	lastGood atomic.Pointer[tls.Config]
}

func (f *fileCredentials) ClientHandshake(
	ctx context.Context,
	authority string,
	conn net.Conn,
) (net.Conn, credentials.AuthInfo, error) {
	config := f.current()
	secure, info, err := credentials.NewTLS(config).ClientHandshake(ctx, authority, conn)
	if err != nil || len(config.Certificates) == 0 {
		return secure, info, err
	}
	return f.closeWhenRenewed(secure, config.Certificates[0].Leaf), info, nil
}

// current reads the files again, and returns lastGood.
func (f *fileCredentials) current() *tls.Config {
	if config, err := f.files.read(); err == nil {
		f.lastGood.Store(config)
	}
	return f.lastGood.Load()
}

func (f *fileCredentials) Clone() credentials.TransportCredentials { return f }
