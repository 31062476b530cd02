// SPDX-License-Identifier: Apache-2.0

package client

import (
	"crypto/tls"
	"errors"
	"net"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/security/pki"
)

// issueCertificates writes a new CA, n1 and app into the working directory, and returns n1's side.
func issueCertificates(t *testing.T) *tls.Config {
	t.Helper()
	t.Chdir(t.TempDir())
	_, caErr := pki.Init(".", time.Hour)
	_, nodeErr := pki.Issue(".", pki.Request{Name: "n1", Role: "node", Hosts: []string{"n1"}, ValidFor: time.Hour})
	_, appErr := pki.Issue(".", pki.Request{Name: "app", Role: "app", ValidFor: time.Hour})
	node, err := TLS{CA: "ca.pem", Cert: "n1.pem", Key: "n1.key"}.read()
	if err := errors.Join(caErr, nodeErr, appErr, err); err != nil {
		t.Fatal(err)
	}
	node.ClientCAs = node.RootCAs
	node.ClientAuth = tls.RequireAndVerifyClientCert
	node.NextProtos = []string{"h2"}
	node.SessionTicketsDisabled = true
	return node
}

func TestTLS_FollowsItsFiles(t *testing.T) {
	node := issueCertificates(t)
	c, err := Dial(Options{Endpoints: []string{"n1:7001"}, TLS: TLS{CA: "ca.pem", Cert: "app.pem", Key: "app.key"}})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	connect := func(when string) {
		near, far := net.Pipe()
		defer far.Close()
		_ = far.SetDeadline(time.Now().Add(time.Minute))
		accepted := make(chan error, 1)
		go func() { accepted <- tls.Server(far, node).HandshakeContext(t.Context()) }()
		_, _, err := c.creds.Clone().ClientHandshake(t.Context(), "n1:7001", near)
		if err := errors.Join(err, near.Close(), <-accepted); err != nil {
			t.Fatalf("%s: %v", when, err)
		}
	}
	connect("at first")
	node = issueCertificates(t)
	connect("after a renewal")
	if err := os.Remove("app.key"); err != nil {
		t.Fatal(err)
	}
	connect("while a file is being replaced")
}

func TestTLS_BadFiles(t *testing.T) {
	issueCertificates(t)
	for want, files := range map[string]TLS{
		"missing.pem":        {CA: "missing.pem"},
		"ca.key has no PEM":  {CA: "ca.key"},
		"together":           {Cert: "app.pem"},
		"app.pem and n1.key": {Cert: "app.pem", Key: "n1.key"},
	} {
		_, err := Dial(Options{Endpoints: []string{"127.0.0.1:1"}, TLS: files})
		if !errors.Is(err, hastate.ErrInvalid) || !strings.Contains(err.Error(), want) {
			t.Errorf("%+v: got %v, want an error with %q", files, err, want)
		}
	}
}
