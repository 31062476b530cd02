// SPDX-License-Identifier: Apache-2.0

package auth

import (
	"crypto/x509"
	"testing"
	"time"
)

func TestWarnAt(t *testing.T) {
	const day = 24 * time.Hour
	end := time.Now()
	for life, want := range map[time.Duration]time.Duration{365 * day: 30 * day, 80 * day: 20 * day, day: day / 4} {
		cert := &x509.Certificate{NotBefore: end.Add(-life), NotAfter: end}
		if got := end.Sub(ExpiryWarning(cert, end)); got != want {
			t.Errorf("a life of %v: warned %v ahead, want %v", life, got, want)
		}
	}
}
