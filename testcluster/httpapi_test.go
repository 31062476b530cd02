// SPDX-License-Identifier: Apache-2.0

package testcluster

import (
	"bufio"
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/tidwall/gjson"

	"github.com/hastate/hastate/internal/base/sockets"
	"github.com/hastate/hastate/internal/security/auth"
	"github.com/hastate/hastate/internal/security/pki"
	"github.com/hastate/hastate/internal/testutil/wait"
	"github.com/hastate/hastate/node"
)

// apiCaller calls a node's HTTP API from 127.0.0.9, with headers that claim another identity.
type apiCaller struct {
	t      *testing.T
	base   string
	client *http.Client
}

func newAPICaller(t *testing.T, base string, secure *tls.Config) apiCaller {
	t.Helper()
	dialer := &net.Dialer{LocalAddr: &net.TCPAddr{IP: net.IPv4(127, 0, 0, 9)}}
	dial := func(ctx context.Context, _, address string) (net.Conn, error) {
		return sockets.Dial(ctx, dialer, address)
	}
	client := &http.Client{Transport: &http.Transport{TLSClientConfig: secure, DialContext: dial}}
	t.Cleanup(client.CloseIdleConnections)
	return apiCaller{t, base, client}
}

func (a apiCaller) send(ctx context.Context, method, path, body string, headers ...string) (*http.Response, error) {
	r, _ := http.NewRequestWithContext(ctx, method, a.base+path, strings.NewReader(body))
	headers = append(
		headers,
		"X-Forwarded-For",
		"192.0.2.1",
		"Grpc-Metadata-Hastate-Forwarded",
		"1",
		"Grpc-Metadata-Hastate-From-Bin",
		"bjE=",
	)
	for i := 0; i < len(headers); i += 2 {
		r.Header.Set(headers[i], headers[i+1])
	}
	r.Host = r.Header.Get("Host")
	return a.client.Do(r)
}

// until repeats a request until it has that status, and the response has want at the gjson path.
func (a apiCaller) until(method, path, body string, status int, field, want string, headers ...string) {
	a.t.Helper()
	wait.Until(a.t, Patience, func() error {
		resp, err := a.send(a.t.Context(), method, path, body, headers...)
		if err != nil {
			return err
		}
		defer resp.Body.Close()
		got, _ := io.ReadAll(resp.Body)
		if resp.StatusCode != status || !strings.Contains(gjson.GetBytes(got, field).String(), want) {
			return fmt.Errorf("%s %s: %d %s, want %d with %q in %s",
				method, path, resp.StatusCode, got, status, want, field)
		}
		return nil
	})
}

func TestHTTPAPIHasTheAccessRulesOfGRPC(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		ca := newTestCA(t)
		for _, id := range []string{"n1", "n2", "n3"} {
			ca.issue(id, auth.Node)
		}
		c := &secureCluster{
			testCA: ca,
			admin:  ca.issue("admin", auth.Admin),
			Cluster: New(t, Options{NoInstances: true, Configure: func(cfg *node.Config) {
				ca.secure(cfg)
				cfg.APIListen = "127.0.0.1:0"
			}}),
		}
		follower := c.Running()[0]
		if follower == c.WaitLeader() {
			follower = c.Running()[1]
		}
		roots := x509.NewCertPool()
		roots.AddCert(ca.load(pki.CAName).Leaf)
		as := func(cert tls.Certificate) apiCaller {
			return newAPICaller(t, "https://"+follower.Node().APIAddress(), &tls.Config{
				RootCAs:              roots,
				ServerName:           follower.ID,
				GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return &cert, nil },
			})
		}
		readerCert := ca.issue("viewer", auth.Reader)
		admin, reader, app := as(c.admin), as(readerCert), as(ca.issue("chat", auth.App, "llm"))

		admin.until("POST", "/v1/groups/llm/configure", `{"policy":{}}`, 200, "header.cluster_id", "")
		app.until("PUT", "/v1/groups/llm/sessions/a%2Fb", `{"session":{"value":"aGk="}}`, 200, "header.cluster_id", "")
		app.until("GET", "/v1/groups/llm/sessions/a%2Fb", "", 200, "session.value", "aGk=")
		app.until("GET", "/v1/groups/other/sessions", "", 403, "message", "limited to the groups llm")
		reader.until("POST", "/v1/groups/llm/pause", "", 403, "message", "needs the role operator")
		reader.until("GET", "/v1/groups/llm/watch-sessions", "", 403, "reason", "PERMISSION_DENIED")
		admin.until("GET", "/v1/audit?who=admin", "", 200, `entries.#(action%"*onfigure*").from`, "127.0.0.9")

		for name, cert := range map[string]tls.Certificate{
			"no certificate": {},
			"another CA":     newTestCA(t).issue("admin", auth.Admin),
		} {
			if resp, err := as(cert).send(t.Context(), "GET", "/v1/status", ""); err == nil {
				resp.Body.Close()
				t.Errorf("%s: status %d, want a failed handshake", name, resp.StatusCode)
			}
		}

		ctx, cancel := context.WithTimeout(t.Context(), Patience)
		defer cancel()
		watch, err := reader.send(ctx, "GET", "/v1/watch", "")
		if err != nil {
			t.Fatal(err)
		}
		defer watch.Body.Close()
		lines := bufio.NewReader(watch.Body)
		if line, err := lines.ReadString('\n'); !gjson.Get(line, "result").Exists() {
			t.Fatalf("first line of the watch: %q, %v", line, err)
		}
		c.revoke(readerCert)
		_, _ = io.Copy(io.Discard, lines)
		if ctx.Err() != nil {
			t.Error("the watch of a revoked certificate goes on")
		}
		reader.until("GET", "/v1/status", "", 403, "message", "is revoked")
	})
}

func TestHTTPAPIWithoutTLS(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, Options{NoInstances: true, Configure: func(cfg *node.Config) { cfg.APIListen = "127.0.0.1:0" }})
		caller := newAPICaller(t, "http://"+c.WaitLeader().Node().APIAddress(), nil)
		caller.until(
			"POST",
			"/v1/groups/llm/configure",
			`{"policy":{}}`,
			403,
			"message",
			"web pages",
			"Origin",
			caller.base,
		)
		caller.until("GET", "/v1/groups/llm", "", 403, "message", "DNS rebinding", "Host", "rebound.example")
		caller.until("GET", "/v1/groups/llm", "", 404, "reason", "NOT_FOUND")
		caller.until("POST", "/v1/groups/llm/configure", `{"policy":{}}`, 200, "header.cluster_id", "")
		caller.until("GET", "/v1/audit", "", 200, "entries.0.from", "127.0.0.9")
	})
}
