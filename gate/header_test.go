// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"fmt"
	"net/http"
	"net/netip"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/hastate/hastate/gate/internal/protocol"
	"github.com/hastate/hastate/gate/resume"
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
	sent := []string{"X-Forwarded-For", "192.0.2.1", "X-Forwarded-Proto", "https", "X-Forwarded-Host", "llm.test", "X-Forwarded-Port", "443", "Forwarded", "proto=https"}
	for _, c := range []struct {
		name, trusted string
		headers       []string
		want          string
	}{
		{"trusted", "127.0.0.0/8", sent, "192.0.2.1, 127.0.0.1|https|llm.test|443|proto=https"},
		{"trusted without headers", "127.0.0.0/8", nil, "127.0.0.1|http|GATE||"},
		{"trusted but hop-by-hop", "127.0.0.0/8", []string{"Connection", "forwarded", "Forwarded", "proto=https"}, "127.0.0.1|http|GATE||"},
		{"untrusted", "10.0.0.0/8", sent, "127.0.0.1|http|GATE||"},
		{"no list", "", sent, "192.0.2.1, 127.0.0.1|http|GATE|443|"},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				trust := func(cfg *Config) {
					if c.trusted != "" {
						cfg.TrustedProxies = []netip.Prefix{netip.MustParsePrefix(c.trusted)}
					}
				}
				w := newWorld(t)
				primary := w.add("n1", echoHeaders("X-Forwarded-For", "X-Forwarded-Proto", "X-Forwarded-Host", "X-Forwarded-Port", "Forwarded"), trust)
				w.serve(primary, 7)
				for _, n := range []*node{primary, w.add("n2", nil, trust)} {
					want := strings.ReplaceAll("GATE|"+c.want, "GATE", n.address)
					if _, got := ask(t, n, "GET", "/", "", c.headers...); got != want {
						t.Errorf("through %s: got %q, want %q", n.id, got, want)
					}
				}
			})
		})
	}
}

func TestRewriteHost(t *testing.T) {
	none, setting := func(*Config) {}, func(cfg *Config) { cfg.RewriteHost = true }
	for _, c := range []struct {
		name           string
		primary, entry func(*Config)
		rewritten      bool
	}{
		{"off", none, none, false},
		{"at the primary's gate", setting, none, true},
		{"at the entry gate", none, setting, true},
		{"for the instance", func(cfg *Config) { cfg.Instances[0].RewriteHost = true }, none, true},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := newWorld(t)
				primary, entry := w.add("n1", echoHeaders("X-Forwarded-Host", protocol.HeaderRewriteHost), c.primary), w.add("n2", nil, c.entry)
				w.serve(primary, 7)
				host := entry.address
				if c.rewritten {
					host = primary.instance.Listener.Addr().String()
				}
				if _, got := ask(t, entry, "GET", "/", "", protocol.HeaderRewriteHost, "1"); got != host+"|"+entry.address+"|" {
					t.Errorf("got %q, want Host %s and X-Forwarded-Host %s", got, host, entry.address)
				}
			})
		})
	}
}

// TestRewriteHost_SameOrigin: with another Host the server would refuse the request as cross-origin.
func TestRewriteHost_SameOrigin(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		primary := w.add("n1", echoHeaders("Origin"), func(cfg *Config) { cfg.Instances[0].RewriteHost = true })
		entry := w.add("n2", nil)
		w.serve(primary, 7)
		for origin, host := range map[string]string{
			"http://" + entry.address: entry.address,
			"http://app.example.org":  primary.instance.Listener.Addr().String(),
		} {
			if _, got := ask(t, entry, "GET", "/", "", "Origin", origin); got != host+"|"+origin {
				t.Errorf("got %q, want Host %s and Origin %s", got, host, origin)
			}
		}
	})
}

func TestSettings_DefaultResume(t *testing.T) {
	s := Settings{Resume: resume.Same}
	if got, _ := s.route("", "h", "/"); got.Resume != resume.Same {
		t.Errorf("without routes: %q", got.Resume)
	}
	s.Routes = []Route{{Path: "/own", Resume: resume.Any}, {Path: "/unset"}}
	for path, want := range map[string]resume.Mode{"/own": resume.Any, "/unset": resume.Same, "/other": resume.Same} {
		if got, _ := s.route("", "h", path); got.Resume != want {
			t.Errorf("%s: got %q, want %q", path, got.Resume, want)
		}
	}
}

func TestSettings_InvalidOptions(t *testing.T) {
	err := Settings{Resume: "often", TrustedProxies: []netip.Prefix{{}}}.Validate()
	for _, want := range []string{`resume mode "often"`, "trusted proxy 0"} {
		if !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("%v does not mention %s", err, want)
		}
	}
}
