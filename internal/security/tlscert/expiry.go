// SPDX-License-Identifier: Apache-2.0

package tlscert

import (
	"crypto/x509"
	"time"

	"github.com/hastate/hastate/internal/security/auth"
)

// Expiring reports whether the certificate or its CA has expired, or deserves a warning.
func (c *Certificate) Expiring(now time.Time) bool {
	cred := c.now.Load()
	return !now.Before(auth.ExpiryWarning(cred.pair.Leaf, cred.until))
}

// Warning says that the certificate expires, for as long as that is not among its Problems.
func (c *Certificate) Warning(now time.Time) string {
	cred := c.now.Load()
	if !c.Expiring(now) || c.expiry(cred, now) != "" {
		return ""
	}
	return "tls certificate " + c.files.Cert + " or its CA expires on " + cred.until.UTC().Format(time.DateOnly)
}

// ExpiredChain returns the chain of a client's certificate that has expired, and would otherwise be
// accepted. It returns nil for any other.
func (r renewed) ExpiredChain(presented []*x509.Certificate) []*x509.Certificate {
	if len(presented) == 0 || auth.CheckExpiry(presented[0]) == nil {
		return nil
	}
	opts := r.c.now.Load().clientOptions(presented)
	opts.CurrentTime = presented[0].NotAfter
	chains, err := presented[0].Verify(opts)
	if err != nil {
		return nil
	}
	return chains[0]
}
