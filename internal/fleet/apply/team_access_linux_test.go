// SPDX-License-Identifier: Apache-2.0

package apply

import (
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/security/auth"
	"github.com/hastate/hastate/internal/security/pki"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// signAdminWith writes forged.pem and forged.key: the operator's certificate, signed with NAME.key.
func signAdminWith(t *testing.T, dir, name string) {
	t.Helper()
	load := func(name string) tls.Certificate {
		pair, err := tls.LoadX509KeyPair(filepath.Join(dir, name+".pem"), filepath.Join(dir, name+".key"))
		must(t, err)
		return pair
	}
	signer, admin := load(name), load("admin")
	der, err := x509.CreateCertificate(rand.Reader, admin.Leaf, signer.Leaf, admin.Leaf.PublicKey, signer.PrivateKey)
	must(t, err)
	forged, err := x509.ParseCertificate(der)
	must(t, err)
	key, err := os.ReadFile(filepath.Join(dir, "admin.key"))
	must(t, err)
	must(t, os.WriteFile(filepath.Join(dir, "forged.pem"), []byte(pki.Bundle{forged, signer.Leaf}.PEM()), 0o600))
	must(t, os.WriteFile(filepath.Join(dir, "forged.key"), key, 0o600))
}

// After a lockout, the hosts' CA file lists the applications' certificates themselves. That must not
// make them CAs.
func TestCertificates_ObtainNoOther(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t)
		file := chatFile("v1", "")
		ann := s.newOperator("ann")
		ann.mustApply(file)
		holders := []pki.Request{
			{Name: "reader", Role: auth.Reader, ValidFor: time.Hour},
			{Name: "app", Role: auth.App, ValidFor: time.Hour},
			{Name: "gate", Role: auth.Gate, ValidFor: time.Hour},
			{Name: "revoked", Role: auth.App, ValidFor: time.Hour},
			{Name: "expired", Role: auth.App, ValidFor: time.Second},
		}
		for _, request := range holders {
			_, err := pki.Issue(ann.home, request)
			must(t, err)
		}
		revoke := &pb.RevokeRequest{CertificateId: auth.CertID(pki.ParseBundle(ann.read("revoked.pem"))[0])}
		_, err := call(t.Context(), s.connectAs(ann.home, "admin", "10.0.0.1"),
			pb.NewAuthServiceClient, pb.AuthServiceClient.Revoke, revoke)
		must(t, err)
		_ = retry.Sleep(t.Context(), 2*time.Second) // fake time

		check := func() {
			t.Helper()
			for _, holder := range holders {
				s.expectAccess(ann.home, holder.Name, holder.Name != "revoked" && holder.Name != "expired")
				signAdminWith(t, ann.home, holder.Name)
				s.expectAccess(ann.home, "forged", false)
			}
			// No node has a key that it could sign with, or give away.
			for address, m := range s.machines {
				for _, key := range []string{ann.read("ca.key"), ann.read("former-ca.key")} {
					if key != "" && strings.Contains(fmt.Sprint(m.files, m.parts, m.bundle), key) {
						t.Error(address, "has a CA's key")
					}
				}
			}
		}
		check()
		ann.beginLockout(file, false)
		ann.mustApply(file)
		check()
		s.expectAccess(ann.home, "admin", true)
	})
}
