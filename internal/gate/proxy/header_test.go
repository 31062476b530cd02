// SPDX-License-Identifier: Apache-2.0

package proxy_test

import (
	"fmt"
	"log/slog"
	"net/http"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/hastate/hastate/internal/gate/protocol"
	"github.com/hastate/hastate/internal/gate/proxy"
	"github.com/hastate/hastate/internal/testutil/gatetest"
)

// echoHeaders responds with the Host and the named headers of the request, separated by '|'.
func echoHeaders(names ...string) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		fmt.Fprint(w, r.Host)
		for _, name := range names {
			fmt.Fprint(w, "|", strings.Join(r.Header.Values(name), ","))
		}
	}
}

func TestTrustedProxies(t *testing.T) {
	sent := []string{
		"X-Forwarded-For", "192.0.2.1", "X-Forwarded-Proto", "https", "X-Forwarded-Host", "llm.test",
		"X-Forwarded-Port", "443", "Forwarded", "proto=https",
	}
	for _, c := range []struct {
		name, trusted string
		headers       []string
		want          string
	}{
		{"trusted", "127.0.0.0/8", sent, "192.0.2.1, 127.0.0.1|https|llm.test|443|proto=https"},
		{"trusted without headers", "127.0.0.0/8", nil, "127.0.0.1|http|GATE||"},
		{
			"trusted but hop-by-hop",
			"127.0.0.0/8",
			[]string{"Connection", "forwarded", "Forwarded", "proto=https"},
			"127.0.0.1|http|GATE||",
		},
		{"untrusted", "10.0.0.0/8", sent, "127.0.0.1|http|GATE||"},
		{"no list", "", sent, "192.0.2.1, 127.0.0.1|http|GATE|443|"},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				trust := func(cfg *proxy.Config) {
					if c.trusted != "" {
						cfg.TrustedProxies = []netip.Prefix{netip.MustParsePrefix(c.trusted)}
					}
				}
				w := gatetest.NewWorld(t)
				primary := w.Add(
					"n1",
					echoHeaders("X-Forwarded-For", "X-Forwarded-Proto", "X-Forwarded-Host", "X-Forwarded-Port",
						"Forwarded"),
					trust,
				)
				w.Serve(primary, 7)
				for _, n := range []*gatetest.Node{primary, w.Add("n2", nil, trust)} {
					want := strings.ReplaceAll("GATE|"+c.want, "GATE", n.Address)
					if _, got := gatetest.Ask(t, n, "GET", "/", "", c.headers...); got != want {
						t.Errorf("through %s: got %q, want %q", n.ID, got, want)
					}
				}
			})
		})
	}
}

func TestRewriteHost(t *testing.T) {
	none, setting := func(*proxy.Config) {}, func(cfg *proxy.Config) { cfg.RewriteHost = true }
	for _, c := range []struct {
		name           string
		primary, entry func(*proxy.Config)
		rewritten      bool
	}{
		{"off", none, none, false},
		{"at the primary's gate", setting, none, true},
		{"at the entry gate", none, setting, true},
		{"for the instance", func(cfg *proxy.Config) { cfg.Instances[0].RewriteHost = true }, none, true},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := gatetest.NewWorld(t)
				primary, entry := w.Add(
					"n1",
					echoHeaders("X-Forwarded-Host", protocol.HeaderRewriteHost),
					c.primary,
				), w.Add("n2", nil, c.entry)
				w.Serve(primary, 7)
				host := entry.Address
				if c.rewritten {
					host = primary.Instance.Listener.Addr().String()
				}
				_, got := gatetest.Ask(t, entry, "GET", "/", "", protocol.HeaderRewriteHost, "1")
				if got != host+"|"+entry.Address+"|" {
					t.Errorf("got %q, want Host %s and X-Forwarded-Host %s", got, host, entry.Address)
				}
			})
		})
	}
}

// TestRewriteHost_SameOrigin: with another Host the server would refuse the request as
// cross-origin.
func TestRewriteHost_SameOrigin(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := gatetest.NewWorld(t)
		primary := w.Add("n1", echoHeaders("Origin"), func(cfg *proxy.Config) { cfg.Instances[0].RewriteHost = true })
		entry := w.Add("n2", nil)
		w.Serve(primary, 7)
		for origin, host := range map[string]string{
			"http://" + entry.Address: entry.Address,
			"http://app.example.org":  primary.Instance.Listener.Addr().String(),
		} {
			if _, got := gatetest.Ask(t, entry, "GET", "/", "", "Origin", origin); got != host+"|"+origin {
				t.Errorf("got %q, want Host %s and Origin %s", got, host, origin)
			}
		}
	})
}

func TestRequestID(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		log, err := os.Create(filepath.Join(t.TempDir(), "log"))
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = log.Close() })
		logged := func(c *proxy.Config) {
			c.AccessLog, c.Protect, c.Logger = true, true, slog.New(slog.NewTextHandler(log, nil))
		}
		w := gatetest.NewWorld(t)
		w.Serve(w.Add("n1", http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if r.URL.Path == "/version" {
				w.Header().Set(protocol.HeaderPublicID, "from-server")
			}
		}), logged), 7)
		entry := w.Add("n2", nil, logged)
		for _, c := range []struct {
			path, sent, want string
			lines            int64
		}{
			{"/health", "", "req_", 2},
			{"/health", "from-client", "from-client", 2},
			{"/version", "other", "from-server", 2},
			{"/health", "two words", "req_", 2},
			{"/health", strings.Repeat("x", proxy.MaxRequestID+1), "req_", 2},
			{"/refused", "", "req_", 2}, // the refusal has a line of its own
		} {
			res, _ := gatetest.Ask(t, entry, "GET", c.path, "", protocol.HeaderPublicID, c.sent)
			ids := res.Header.Values(protocol.HeaderPublicID)
			if len(ids) != 1 || !strings.HasPrefix(ids[0], c.want) {
				t.Fatalf("%+v: got %q", c, ids)
			}
			gatetest.Until(t, gatetest.Equals("log lines with "+ids[0], func() int64 {
				text, _ := os.ReadFile(log.Name())
				return int64(strings.Count(string(text), "request_id="+ids[0]+" "))
			}, c.lines))
		}
	})
}

// Nobody but a gate can say what X-HA- headers say.
func TestStrangers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := gatetest.NewWorld(t)
		shown := make(chan http.Header, 1)
		n := w.Add("n1", http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) { shown <- r.Header }))
		entry := w.Add("n2", nil)
		w.Serve(n, 7)
		for _, at := range []*gatetest.Node{n, entry} {
			res, text := gatetest.Ask(
				t, at, "GET", "/", "", "X-HA-Epoch", "8", "X_HA_Epoch", "8", "x-ha-other", "1", "X-Forwarded-Proto",
				"gopher", "X-Forwarded-For", "1.2.3.4",
			)
			if res.StatusCode != http.StatusOK {
				t.Fatalf("%d %q", res.StatusCode, text)
			}
			h := <-shown
			for name, values := range h {
				if protocol.IsGateHeader(name) &&
					name != protocol.HeaderEpoch &&
					name != protocol.HeaderGroup &&
					name != protocol.HeaderRequestID ||
					len(values) != 1 {
					t.Errorf("the instance is shown %s: %q", name, values)
				}
			}
			if h.Get(protocol.HeaderEpoch) != "7" ||
				h.Get("X-Forwarded-Proto") != "http" ||
				h.Get("X-Forwarded-For") != "1.2.3.4, 127.0.0.1" ||
				h.Get("X-Forwarded-Host") != at.Address {
				t.Errorf("the instance is shown %v", h)
			}
		}
		// With a wrong pass nothing is believed, and nothing done.
		res, _ := gatetest.Ask(t, n, "GET", "/", "", "X-HA-Pass", "guess", "X-HA-Epoch", "7", "X-HA-Group", "default")
		if res.Header.Get(protocol.HeaderOutcome) != protocol.OutcomeNotStarted || len(shown) != 0 {
			t.Errorf("a wrong pass: %d %v", res.StatusCode, res.Header)
		}
	})
}
