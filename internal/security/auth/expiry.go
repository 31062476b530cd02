// SPDX-License-Identifier: Apache-2.0

package auth

import (
	"crypto/x509"
	"fmt"
	"time"
)

// This file says when a certificate's end deserves a warning, and names one that has ended.

// notice is how long before its end a certificate gets a warning.
const notice = 30 * 24 * time.Hour

// ExpiryWarning returns when the warning begins for a certificate that is valid until a time. One that is
// meant to be renewed often gets it only in the last quarter of its life.
func ExpiryWarning(cert *x509.Certificate, until time.Time) time.Time {
	return until.Add(-min(notice, cert.NotAfter.Sub(cert.NotBefore)/4))
}

// ExpiredError says that a program's own certificate has expired. It has no path and no secret, so the
// program may pass it on to its clients.
type ExpiredError struct {
	// Name is the certificate's common name.
	Name string
	At   time.Time
}

func (e *ExpiredError) Error() string {
	return fmt.Sprintf("the certificate %q expired on %s", e.Name, e.At.UTC().Format(time.RFC3339))
}

// CheckExpiry returns an *Error if a certificate has expired.
func CheckExpiry(cert *x509.Certificate) error {
	if time.Now().After(cert.NotAfter) {
		return &ExpiredError{Name: cert.Subject.CommonName, At: cert.NotAfter}
	}
	return nil
}
