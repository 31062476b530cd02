// SPDX-License-Identifier: Apache-2.0

// Package expiry says when a certificate's end deserves a warning, and names one that has ended.
package expiry

import (
	"crypto/x509"
	"fmt"
	"time"
)

// notice is how long before its end a certificate gets a warning.
const notice = 30 * 24 * time.Hour

// WarnAt returns when the warning begins for a certificate that is valid until a time. One that is
// meant to be renewed often gets it only in the last quarter of its life.
func WarnAt(cert *x509.Certificate, until time.Time) time.Time {
	return until.Add(-min(notice, cert.NotAfter.Sub(cert.NotBefore)/4))
}

// Error says that a program's own certificate has expired. It has no path and no secret, so the
// program may pass it on to its clients.
type Error struct {
	// Name is the certificate's common name.
	Name string
	At   time.Time
}

func (e *Error) Error() string {
	return fmt.Sprintf("the certificate %q expired on %s", e.Name, e.At.UTC().Format(time.RFC3339))
}

// Check returns an *Error if a certificate has expired.
func Check(cert *x509.Certificate) error {
	if time.Now().After(cert.NotAfter) {
		return &Error{Name: cert.Subject.CommonName, At: cert.NotAfter}
	}
	return nil
}
