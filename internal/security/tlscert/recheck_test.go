// SPDX-License-Identifier: Apache-2.0

package tlscert

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hastate/hastate/internal/security/auth"
	"github.com/hastate/hastate/internal/security/pki"
	"github.com/hastate/hastate/internal/testutil/wait"
)

func TestRecheck_NoticesExpiry(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dir := t.TempDir()
		_, caErr := pki.Init(dir, 24*time.Hour)
		_, nodeErr := pki.Issue(dir, pki.Request{Name: "n1", Role: auth.Node, ValidFor: 12 * time.Hour})
		_, appErr := pki.Issue(dir, pki.Request{Name: "app", Role: auth.App, ValidFor: time.Hour})
		app, loadErr := tls.LoadX509KeyPair(dir+"/app.pem", dir+"/app.key")
		c, err := Open(Files{Cert: dir + "/n1.pem", Key: dir + "/n1.key", CA: dir + "/ca.pem"}, nil)
		if err := errors.Join(caErr, nodeErr, appErr, loadErr, err); err != nil {
			t.Fatal(err)
		}
		check := renewed{c}.Recheck([]*x509.Certificate{app.Leaf})
		if err := check(); err != nil {
			t.Fatal(err)
		}
		wait.Elapse(time.Hour + time.Second)
		if err := check(); err == nil || !strings.Contains(err.Error(), "expired") {
			t.Errorf("after the expiry: %v", err)
		}
	})
}
