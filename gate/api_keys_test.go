// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/hastate/hastate/gate/internal/protocol"
)

func withKeys(t *testing.T) func(*Config) {
	t.Helper()
	path := filepath.Join(t.TempDir(), "keys")
	if err := os.WriteFile(path, []byte("web: k1\nweb: k2\nci: k3\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	return func(c *Config) {
		var err error
		if c.APIKeys, err = OpenAPIKeys(path); err != nil {
			t.Fatal(err)
		}
		for i := range c.Instances {
			c.Instances[i].Authorization = func() string { return "Bearer server" }
		}
	}
}

func TestAPIKeys(t *testing.T) {
	server := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		fmt.Fprintf(w, "[%s|%s|%s]", r.Header.Get("Authorization"), r.Header.Get("X-Api-Key"), r.Header.Get(protocol.HeaderClient))
	})
	twoSteps(t, server, func(t *testing.T, _, entry *node) { //nolint:thelper // the body of the test
		for _, c := range []struct {
			method, path, header, value, want string
			status                            int
		}{
			{"POST", chatPath, "Authorization", "bearer k1", "[Bearer server||web]", 200},
			{"POST", chatPath, "Authorization", "Bearer k2", "rate_limit", 429},
			{"POST", "/v1/messages", "X-Api-Key", "k3", "[Bearer server||ci]", 200},
			{"POST", "/v1/messages", "X-Api-Key", "k4", "authentication_error", 401},
			{"POST", chatPath, "Authorization", "Bearer server", "invalid_api_key", 401},
			{"GET", "/v1/models", protocol.HeaderClient, "web", "invalid_api_key", 401},
			{"GET", "/health", protocol.HeaderClient, "web", "[||]", 200},
			{"OPTIONS", chatPath, "Access-Control-Request-Method", "POST", "[||]", 200},
		} {
			if res, text := ask(t, entry, c.method, c.path, "", c.header, c.value); res.StatusCode != c.status || !strings.Contains(text, c.want) {
				t.Errorf("%v: %d %s", c, res.StatusCode, text)
			}
		}
	}, withKeys(t), func(c *Config) { c.Clients = &ClientLimits{Rate: "1/day"} })
}

func TestAPIKeys_PrecedeHoldingAndFallback(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		url := w.add("n2", echo).instance.URL
		entry := w.add("n1", nil, withKeys(t), func(c *Config) { c.Fallback = &Fallback{Targets: []string{url}} })
		for key, want := range map[string]int{"k1": 200, "wrong": 401} {
			if res, text := ask(t, entry, "POST", chatPath, "{}", "X-Api-Key", key); res.StatusCode != want {
				t.Errorf("%s: %d %s", key, res.StatusCode, text)
			}
		}
	})
}

func TestProtect_UnguardedAndDeniedPaths(t *testing.T) {
	vllm := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if strings.HasPrefix(r.URL.Path, "/v") && r.Header.Get("Authorization") != "Bearer key" {
			w.WriteHeader(http.StatusUnauthorized)
		}
	})
	twoSteps(t, vllm, func(t *testing.T, _, entry *node) { //nolint:thelper // the body of the test
		for request, want := range map[string]int{"/invocations key": 200, "/invocations no": 401, "/score no": 401, "/v2/embed key": 200, "/pooling key": 403} {
			path, key, _ := strings.Cut(request, " ")
			if res, text := ask(t, entry, "POST", path, "{}", "Authorization", "Bearer "+key); res.StatusCode != want {
				t.Errorf("%s: %d %s", request, res.StatusCode, text)
			}
		}
	}, func(c *Config) { c.Protect, c.DenyPaths = true, []string{"/pooling"} })
}

func TestProtect_DenyListAlone(t *testing.T) {
	twoSteps(t, echo, func(t *testing.T, _, entry *node) { //nolint:thelper // the body of the test
		for path, want := range map[string]int{"/app/run": 200, "/sleep": 403, "/sleep/": 403, "/a/../sleep": 403, "/%73leep": 403} {
			if res, text := ask(t, entry, "POST", path, "{}"); res.StatusCode != want {
				t.Errorf("%s: %d %s", path, res.StatusCode, text)
			}
		}
	}, func(c *Config) { c.Protect, c.AllowPaths, c.DenyPaths = true, []string{"/**"}, []string{"/sleep"} })
}
