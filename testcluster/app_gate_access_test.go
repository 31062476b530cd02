// SPDX-License-Identifier: Apache-2.0

package testcluster

import (
	"crypto/sha256"
	"crypto/tls"
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/hastate/hastate/internal/gate/proxy"
	"github.com/hastate/hastate/internal/peerpb"
	"github.com/hastate/hastate/internal/security/auth"
	"github.com/hastate/hastate/internal/testutil/wait"
	"github.com/hastate/hastate/node"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

const (
	clientKey = "ha-0123456789abcdefghijklmn"
	withKey   = "Authorization: Bearer " + clientKey
)

func clientKeys(t *testing.T) *proxy.APIKeys {
	t.Helper()
	path := filepath.Join(t.TempDir(), "keys")
	succeeds(t)(nil, os.WriteFile(path, []byte("team: "+clientKey+"\n"), 0o600))
	keys, err := proxy.OpenAPIKeys(path)
	succeeds(t)(nil, err)
	return keys
}

// guardedCluster has TLS, keys, limits and protected routes. Its servers echo who they take the
// client for.
type guardedCluster struct {
	*secureCluster
	t                *testing.T
	cert             tls.Certificate
	table            proxy.AppTable
	raw              string
	primary, standby *Member
	epoch            uint64
	reached          atomic.Int64
}

func withGuardedCluster(t *testing.T, test func(*guardedCluster)) {
	t.Helper()
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		ca, c := newTestCA(t), &guardedCluster{t: t}
		server := httpServer(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if r.URL.Path != "/v1/models" { // the gate looks up names there
				c.reached.Add(1)
			}
			fmt.Fprintf(w, "client %q from %s", r.Header.Get("X-Ha-Client"), r.Header.Get("X-Forwarded-For"))
		}))
		c.secureCluster = &secureCluster{
			testCA: ca,
			admin:  ca.issue("admin", auth.Admin),
			Cluster: New(t, Options{Configure: func(cfg *node.Config) {
				ca.issue(cfg.NodeID, auth.Node)
				ca.secure(cfg)
				cfg.Instances[0].Address, cfg.Instances[0].Capacity = server.Listener.Addr().String(), 4
				cfg.Gate.Listen = newAddress(t)
				cfg.Gate.APIKeys = clientKeys(t)
				cfg.Gate.Protect = true
				cfg.Gate.IgnoreGroupHeader = true
				cfg.Gate.Routes = []proxy.Route{
					{Path: "/pool", StripPath: true, Balance: proxy.BalanceSpread},
					{
						Path:      "/spare",
						StripPath: true,
						Fallback:  &proxy.Fallback{Targets: []string{"https://provider.invalid/secret-path"}},
					},
					{Model: "scarce", Clients: &proxy.ClientLimits{Rate: "2/day", BodyBytes: 100}},
					{Model: "free", ServedModel: "small"},
				}
			}}),
		}
		c.primary, c.epoch = c.WaitPrimary(0)
		c.standby, c.cert = c.Others(c.primary)[0], ca.issue("laptop", auth.Gate)
		wait.Elapse(3 * time.Second)
		routes, err := peerpb.NewAppGateServiceClient(c.dial(c.standby, c.cert)).GetRoutes(
			within(t),
			&peerpb.GetRoutesRequest{},
		)
		succeeds(t)(nil, err)
		succeeds(t)(nil, json.Unmarshal(routes.GetTable(), &c.table))
		c.raw = string(routes.GetTable())
		test(c)
	})
}

// send makes a request with the pass of an application gate, and checks that only one that gets 200
// reaches a server.
func (c *guardedCluster) send(to *Member, path, body string, status int, want string, headers ...string) {
	c.t.Helper()
	before, peer := c.reached.Load(), c.table.Peers[to.ID]
	headers = append(headers, "X-Ha-Pass: "+peer.Pass, "X-Ha-Group: default", "Content-Type: application/json")
	code, header, got := fetch(c.t, "POST", "http://"+peer.Address+path, body, headers...)
	got += header.Get("X-Ha-Reason")
	if code != status || !strings.Contains(got, want) || (c.reached.Load() > before) != (status == http.StatusOK) {
		c.t.Errorf("%s %s %q: got %d %s after %d requests at servers, want %d %s",
			path, body, headers, code, got, c.reached.Load()-before, status, want)
	}
}

func TestAppGate_MembersCheckEveryRequest(t *testing.T) {
	withGuardedCluster(t, func(c *guardedCluster) {
		const path, free, scarce, primaryOnly = "/v1/embeddings", `{"model":"free"}`, `{"model":"scarce"}`, "only at the primary"
		lease := fmt.Sprint("X-Ha-Epoch: ", c.epoch)
		balanced := "X-Ha-Balance: model=" + c.table.Groups["default"].Models[c.standby.ID]
		c.send(c.primary, path, free, 200, `"team"`, lease, withKey, "X-Ha-Client: boss")

		c.send(c.primary, path, free, 401, "API key", lease, "X-Ha-Client: team")
		c.send(c.primary, path, free, 401, "API key", "X-Ha-Relay: request")
		c.send(c.primary, "/tokenize", free, 401, "API key", lease)
		c.send(c.standby, path, free, 401, "API key", fmt.Sprint("X-Ha-Warming: ", c.epoch), "X-Ha-Client: team")

		c.send(c.primary, "/sleep", "", 403, "only inference", lease, withKey)
		c.send(c.primary, "/sleep", "", 403, "only inference", lease, withKey, "X-Ha-Prefix: /pool")
		c.send(c.primary, path, `{"model":"unrouted"}`, 404, "not found", lease, withKey)
		c.send(c.primary, path, free, 503, "routes the request", lease, withKey, "X-Ha-Group: other")
		c.send(c.primary, path, free, 503, "stores no responses", withKey, "X-Ha-Relay: begin")

		c.send(c.primary, path, free, 503, "epoch", fmt.Sprint("X-Ha-Epoch: ", c.epoch+1), withKey)
		c.send(c.standby, path, free, 503, "epoch", lease, withKey)
		c.send(c.standby, path, free, 503, primaryOnly, withKey)
		c.send(c.standby, path, free, 503, primaryOnly, withKey, balanced)
		c.send(c.standby, path, free, 503, primaryOnly, withKey, "X-Ha-Fallback: standby")
		c.send(c.standby, path, free, 200, "team", withKey, balanced, "X-Ha-Prefix: /pool")
		c.send(c.standby, "/open_session", "{}", 503, primaryOnly, withKey, balanced, "X-Ha-Prefix: /pool")

		c.send(
			c.primary,
			path,
			`{"model":"scarce","input":"`+strings.Repeat("x", 100)+`"}`,
			413,
			"limit",
			lease,
			withKey,
		)
		c.send(c.primary, path, scarce, 503, "epoch", "X-Ha-Epoch: 1", withKey) // which uses none of the rate
		c.send(c.primary, path, scarce, 200, "team", lease, withKey)
		c.send(c.primary, path, scarce, 200, "team", lease, withKey)
		c.send(c.primary, path, scarce, 429, "2/day", lease, withKey)
		c.send(c.primary, path, scarce, 429, "2/day", lease, withKey, "X-Ha-Alias: scarce",
			"X-Forwarded-For: 192.0.2.1")
		c.send(c.primary, "/api/chat", `{"model":"scarce","_debug_render_only":true}`, 429, "2/day", lease, withKey)
		c.send(c.primary, "/tokenize", scarce, 200, "team", lease, withKey) // a continuation needs it

		c.send(c.primary, path, free, 503, "restarted", lease, withKey, "X-Ha-Pass: "+c.table.Peers[c.standby.ID].Pass)
		longer := strings.Split(c.table.Peers[c.primary.ID].Pass, "/")
		longer[2] += "0"
		c.send(c.primary, path, free, 503, "restarted", lease, withKey, "X-Ha-Pass: "+strings.Join(longer, "/"))
	})
}

func TestAppGate_LearnsNoSecretAndConvictsNobody(t *testing.T) {
	withGuardedCluster(t, func(c *guardedCluster) {
		secrets := []string{
			clientKey,
			fmt.Sprintf("%x", sha256.Sum256([]byte(clientKey))),
			"secret-path",
			c.primary.Node().Machine().ClusterID(),
		}
		for _, peer := range c.primary.Node().RoutingTable().Peers {
			secrets = append(secrets, peer.Pass)
		}
		for _, secret := range secrets {
			if strings.Contains(c.raw, secret) {
				c.t.Errorf("the table has %q: %s", secret, c.raw)
			}
		}
		lease := fmt.Sprint("X-Ha-Epoch: ", c.epoch)
		c.send(c.primary, "/", "", 401, "API key", "X-Ha-Suspect: id=1&convicted=true&ttl=5m")
		c.send(c.primary, "/v1/embeddings", `{"model":"free"}`, 200, "team", lease, withKey, "X-Ha-Request: 1;0")
	})
}

func TestAppGate_Revocation(t *testing.T) {
	withGuardedCluster(t, func(c *guardedCluster) {
		cert, err := node.OpenCertificate(c.files("laptop"), nil)
		succeeds(c.t)(nil, err)
		running := startAppGate(c.t, cert.Mutual(), c.Endpoints()...)
		ask := func(status int, want string, headers ...string) {
			c.t.Helper()
			code, _, got := fetch(c.t, "POST", "http://"+running.address+"/pool/v1/embeddings", "{}", headers...)
			if code != status || !strings.Contains(got, want) {
				c.t.Errorf("got %d %s, want %d %s", code, got, status, want)
			}
		}
		ask(200, "team", withKey)
		ask(401, "API key")
		c.revoke(c.cert)
		ask(403, "is revoked", withKey)
		err = startAppGate(c.t, cert.Mutual(), c.Endpoints()...).wait()
		if err == nil || !strings.Contains(err.Error(), "is revoked") {
			c.t.Errorf("a revoked gate starts with %v", err)
		}
	})
}

func TestAccess_StoredResponsesNeedTheirOwnGroup(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newSecureCluster(t)
		list := func(cert tls.Certificate, group string) error {
			_, err := pb.NewSessionServiceClient(c.dial(c.WaitLeader(), cert)).
				List(within(t), &pb.ListRequest{Group: group})
			return err
		}
		app := c.issue("app", auth.App)
		wantStatus(t, "without a group", list(app, auth.StoredResponses), codes.PermissionDenied,
			"--group gate-responses")
		succeeds(t)(nil, list(app, "any"))
		succeeds(t)(nil, list(c.issue("export", auth.App, auth.StoredResponses), auth.StoredResponses))
		succeeds(t)(nil, list(c.admin, auth.StoredResponses))

		watch, err := pb.NewSessionServiceClient(c.dial(c.WaitLeader(), app)).WatchSessions(within(t),
			&pb.WatchSessionsRequest{Group: auth.StoredResponses})
		succeeds(t)(nil, err)
		_, err = watch.Recv()
		wantStatus(t, "a watch", err, codes.PermissionDenied, "stored prompts")
	})
}
