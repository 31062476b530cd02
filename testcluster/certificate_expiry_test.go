// SPDX-License-Identifier: Apache-2.0

package testcluster

import (
	"context"
	"crypto/tls"
	"io"
	"log/slog"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hastate/hastate/client"
	"github.com/hastate/hastate/internal/api/appgate"
	"github.com/hastate/hastate/internal/base/sockets"
	"github.com/hastate/hastate/internal/security/auth"
	"github.com/hastate/hastate/internal/security/pki"
	"github.com/hastate/hastate/internal/security/tlscert"
	"github.com/hastate/hastate/internal/testutil/wait"
	"github.com/hastate/hastate/node"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// shortLife, with pki.ClockSkew, makes a certificate whose warning begins after 40 s.
const shortLife = 155 * time.Second

func (ca testCA) issueShort(name string, role auth.Role, groups ...string) {
	ca.t.Helper()
	request := pki.Request{Name: name, Role: role, Groups: groups, ValidFor: shortLife, Replace: true}
	if _, err := pki.Issue(ca.dir, request); err != nil {
		ca.t.Fatal(err)
	}
}

// expiringCluster has TLS, gates and model servers.
type expiringCluster struct {
	*secureCluster
	t *testing.T
}

func withExpiringCluster(t *testing.T, test func(expiringCluster)) {
	t.Helper()
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		ca := newTestCA(t)
		server := httpServer(t, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			_, _ = io.WriteString(w, "served")
		}))
		c := &secureCluster{testCA: ca, admin: ca.issue("admin", auth.Admin)}
		c.Cluster = New(t, Options{Configure: func(cfg *node.Config) {
			ca.issue(cfg.NodeID, auth.Node)
			ca.secure(cfg)
			cfg.Instances[0].Address = server.Listener.Addr().String()
			cfg.Gate.Listen = newAddress(t)
		}})
		c.WaitPrimary(0)
		test(expiringCluster{c, t})
	})
}

func (c expiringCluster) status() *pb.StatusResponse {
	c.t.Helper()
	conn := c.dial(c.Members[2], c.admin)
	status, err := pb.NewClusterServiceClient(conn).Status(within(c.t), &pb.StatusRequest{AskOthers: true})
	succeeds(c.t)(nil, err)
	return status
}

// expectStatus checks the one warning and the one problem about a certificate. "" means none.
func (c expiringCluster) expectStatus(warning, problem string) {
	c.t.Helper()
	status := c.status()
	for _, kind := range []struct {
		lines []string
		want  string
	}{{status.GetWarnings(), warning}, {status.GetProblems(), problem}} {
		var about []string
		for _, line := range kind.lines {
			if strings.Contains(line, "the certificate ") {
				about = append(about, line)
			}
		}
		if len(about) != min(len(kind.want), 1) || !strings.Contains(strings.Join(about, ""), kind.want) {
			c.t.Errorf("status says %q, want %q", about, kind.want)
		}
	}
}

func (c expiringCluster) dialAs(name string) *client.Client {
	files := c.files(name)
	conn, err := client.Dial(client.Options{
		Endpoints: []string{c.Members[0].Config().Listen},
		TLS:       client.TLS{CA: files.CA, Cert: files.Cert, Key: files.Key},
	})
	succeeds(c.t)(nil, err)
	c.t.Cleanup(func() { _ = conn.Close() })
	return conn
}

// startGate runs an application gate as "hanode gate" does, and returns its URL.
func (c expiringCluster) startGate(name string) string {
	cert, err := tlscert.OpenClient(tlscert.Files(c.files(name)), nil)
	succeeds(c.t)(nil, err)
	l, err := sockets.Listen("127.0.0.1:0")
	succeeds(c.t)(nil, err)
	cfg := appgate.Config{
		Members:     []string{c.Members[0].Config().Listen},
		Credentials: cert.Mutual(),
		Certificate: cert.MutualLeaf,
		Logger:      slog.New(slog.DiscardHandler),
	}
	for _, run := range []func(context.Context) error{
		tlscert.NewReloader([]*tlscert.Certificate{cert}, func() {}, cfg.Logger).Run,
		func(ctx context.Context) error { return appgate.Run(ctx, cfg, l) },
	} {
		done := make(chan error, 1)
		go func() { done <- run(c.t.Context()) }()
		c.t.Cleanup(func() { succeeds(c.t)(nil, <-done) })
	}
	return "http://" + l.Addr().String() + "/v1/embeddings"
}

func TestExpiry_OfAnApplicationGateIsNamedBeforeAndAfter(t *testing.T) {
	withExpiringCluster(t, func(c expiringCluster) {
		t := c.t
		c.issueShort("shop", auth.Gate)
		url := c.startGate("shop")
		expect := func(wantStatus int, want string) {
			t.Helper()
			if status, _, body := fetch(t, "POST", url, "{}"); status != wantStatus || !strings.Contains(body, want) {
				t.Errorf("got %d %s, want %d %s", status, body, wantStatus, want)
			}
		}
		expect(http.StatusOK, "served")
		c.expectStatus("", "")
		wait.Elapse(time.Minute)
		c.expectStatus("of the application gate at 127.0.0.1 expires on", "")

		// The first request comes before the members have closed the gate's connections.
		wait.Elapse(time.Until(c.load("shop").Leaf.NotAfter) + 1100*time.Millisecond)
		expect(http.StatusServiceUnavailable, `the certificate \"shop\" expired on`)
		wait.Elapse(time.Minute)
		expect(http.StatusServiceUnavailable, "certificate_expired")
		c.expectStatus("", "so the nodes reject it")

		// A renewal ends the problem, and one in time the warning.
		c.issueShort("shop", auth.Gate)
		wait.Elapse(25 * time.Second)
		expect(http.StatusOK, "served")
		c.expectStatus("", "")
		wait.Elapse(30 * time.Second)
		c.issue("shop", auth.Gate)
		wait.Elapse(25 * time.Second)
		expect(http.StatusOK, "served")
		c.expectStatus("", "")
	})
}

func TestExpiry_OfAGoClientIsNamedBeforeAndAfter(t *testing.T) {
	withExpiringCluster(t, func(c expiringCluster) {
		t := c.t
		c.issueShort("notes", auth.App, "default")
		sessions := c.dialAs("notes").Sessions("default")
		put := func() error {
			_, err := sessions.Put(t.Context(), &pb.PutRequest{Session: &pb.Session{Id: "id"}})
			return err
		}
		succeeds(t)(nil, put())
		wait.Elapse(time.Minute)
		c.expectStatus(`the certificate "notes"`, "")

		// The open connection does not keep a renewed certificate in use.
		c.issueShort("notes", auth.App, "default")
		wait.Elapse(3 * time.Second)
		succeeds(t)(nil, put())
		wait.Elapse(20 * time.Second)
		c.expectStatus("", "")

		wait.Elapse(shortLife)
		_, getErr := sessions.Get(t.Context(), "id", pb.ReadLevel_READ_LEVEL_LOCAL)
		for _, err := range []error{put(), getErr} {
			if err == nil || !strings.Contains(err.Error(), `the certificate "notes" expired on`) {
				t.Errorf("got %v, want the expiry", err)
			}
		}
		c.expectStatus("", `the certificate "notes"`)
		c.revoke(c.load("notes"))
		c.expectStatus("", "")
	})
}

func TestExpiry_IgnoresAnotherCAsCertificate(t *testing.T) {
	withExpiringCluster(t, func(c expiringCluster) {
		t := c.t
		other := newTestCA(t)
		other.issueShort("stranger", auth.App)
		c.issueShort("own", auth.App)
		wait.Elapse(shortLife + time.Second)
		for _, cert := range []tls.Certificate{other.load("stranger"), c.load("own")} {
			_, err := pb.NewAuthServiceClient(c.dial(c.Members[0], cert)).WhoAmI(within(t), &pb.WhoAmIRequest{})
			if err == nil {
				t.Error("an expired certificate was accepted")
			}
		}
		c.expectStatus("", `the certificate "own"`)
	})
}
