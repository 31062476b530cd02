// SPDX-License-Identifier: Apache-2.0

package tlscert

import (
	"crypto/x509"
	"sync"
	"time"
)

// Recheck returns a function that says why a client with these certificates could not connect now.
// That function verifies signatures again only after a reload or an expiry.
func (r renewed) Recheck(presented []*x509.Certificate) func() error {
	var (
		mu       sync.Mutex
		verified *credential
		until    time.Time
	)
	return func() error {
		mu.Lock()
		defer mu.Unlock()
		current := r.c.now.Load()
		if current == verified && time.Now().Before(until) {
			return nil
		}
		chains, err := presented[0].Verify(current.clientOptions(presented))
		verified = current
		until = lastExpiry(chains)
		return err
	}
}

// clientOptions returns how a client with these certificates is verified.
func (c *credential) clientOptions(presented []*x509.Certificate) x509.VerifyOptions {
	opts := x509.VerifyOptions{
		Roots:         c.mutualHTTP.ClientCAs,
		Intermediates: x509.NewCertPool(),
		KeyUsages:     []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth},
	}
	for _, cert := range presented[1:] {
		opts.Intermediates.AddCert(cert)
	}
	return opts
}
