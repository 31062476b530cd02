// SPDX-License-Identifier: Apache-2.0

package appgate

import (
	"crypto/x509"

	"github.com/hastate/hastate/internal/security/auth"
)

// certificate returns the gate's current certificate, or nil.
func (f *follower) certificate() *x509.Certificate {
	if f.cfg.Certificate == nil {
		return nil
	}
	return f.cfg.Certificate()
}

// Expired is for proxy.AppConfig.Certificate. While a member responds, it returns nil, because this
// host's clock may be ahead.
func (f *follower) Expired() error {
	cert := f.certificate()
	if cert == nil {
		return nil
	}
	err := auth.CheckExpiry(cert)
	if err == nil {
		return nil
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if len(f.responding()) > 0 {
		return nil
	}
	return err
}
