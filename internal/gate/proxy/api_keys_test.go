// SPDX-License-Identifier: Apache-2.0

package proxy_test

import (
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/hastate/hastate/internal/gate/protocol"
	"github.com/hastate/hastate/internal/gate/proxy"
	"github.com/hastate/hastate/internal/testutil/gatetest"
)

func TestAPIKeys(t *testing.T) {
	server := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		fmt.Fprintf(w, "[%s|%s|%s]",
			r.Header.Get("Authorization"), r.Header.Get("X-Api-Key"), r.Header.Get(protocol.HeaderClient))
	})
	gatetest.TwoSteps(t, server, func(t *testing.T, _, entry *gatetest.Node) { //nolint:thelper // the body of the test
		for _, c := range []struct {
			method, path, header, value, want string
			status                            int
		}{
			{"POST", gatetest.ChatPath, "Authorization", "bearer k1", "[Bearer server||web]", 200},
			{"POST", gatetest.ChatPath, "Authorization", "Bearer k2", "rate_limit", 429},
			{"POST", "/v1/messages", "X-Api-Key", "k3", "[Bearer server||ci]", 200},
			{"POST", "/v1/messages", "X-Api-Key", "k4", "authentication_error", 401},
			{"POST", gatetest.ChatPath, "Authorization", "Bearer server", "invalid_api_key", 401},
			{"GET", "/v1/models", protocol.HeaderClient, "web", "invalid_api_key", 401},
			{"GET", "/health", protocol.HeaderClient, "web", "[||]", 200},
			{"OPTIONS", gatetest.ChatPath, "Access-Control-Request-Method", "POST", "[||]", 200},
		} {
			res, text := gatetest.Ask(t, entry, c.method, c.path, "", c.header, c.value)
			if res.StatusCode != c.status || !strings.Contains(text, c.want) {
				t.Errorf("%v: %d %s", c, res.StatusCode, text)
			}
		}
	}, gatetest.WithKeys(t), func(c *proxy.Config) { c.Clients = &proxy.ClientLimits{Rate: "1/day"} })
}

func TestAPIKeys_PrecedeHoldingAndFallback(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := gatetest.NewWorld(t)
		url := w.Add("n2", gatetest.Echo).Instance.URL
		entry := w.Add("n1", nil, gatetest.WithKeys(t), func(c *proxy.Config) {
			c.Fallback = &proxy.Fallback{Targets: []string{url}}
		})
		for key, want := range map[string]int{"k1": 200, "wrong": 401} {
			res, text := gatetest.Ask(t, entry, "POST", gatetest.ChatPath, "{}", "X-Api-Key", key)
			if res.StatusCode != want {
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
	gatetest.TwoSteps(t, vllm, func(t *testing.T, _, entry *gatetest.Node) { //nolint:thelper // the body of the test
		for request, want := range map[string]int{
			"/invocations key": 200,
			"/invocations no":  401,
			"/score no":        401,
			"/v2/embed key":    200,
			"/pooling key":     403,
		} {
			path, key, _ := strings.Cut(request, " ")
			res, text := gatetest.Ask(t, entry, "POST", path, "{}", "Authorization", "Bearer "+key)
			if res.StatusCode != want {
				t.Errorf("%s: %d %s", request, res.StatusCode, text)
			}
		}
	}, func(c *proxy.Config) { c.Protect, c.DenyPaths = true, []string{"/pooling"} })
}

func TestProtect_DenyListAlone(t *testing.T) {
	//nolint:thelper // the body of the test
	gatetest.TwoSteps(t, gatetest.Echo, func(t *testing.T, _, entry *gatetest.Node) {
		for path, want := range map[string]int{
			"/app/run":    200,
			"/sleep":      403,
			"/sleep/":     403,
			"/a/../sleep": 403,
			"/%73leep":    403,
		} {
			if res, text := gatetest.Ask(t, entry, "POST", path, "{}"); res.StatusCode != want {
				t.Errorf("%s: %d %s", path, res.StatusCode, text)
			}
		}
	}, func(c *proxy.Config) {
		c.Protect, c.AllowPaths, c.DenyPaths = true, []string{"/**"}, []string{"/sleep"}
	})
}

func TestAPIKeys_WebPageNeedsNone(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		server := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			_, _ = io.WriteString(w, r.Header.Get("Authorization"))
		})
		for kind, pageStatus := range map[string]int{"llamacpp": 200, "vllm": 401, "": 401} {
			w := gatetest.NewWorld(t)
			w.Serve(w.Add("n1", server, gatetest.WithKeys(t)), 7)
			entry := w.Add("n2", nil, gatetest.WithKeys(t), gatetest.OfKind(kind))
			for request, want := range map[string]int{
				"GET /":                           pageStatus,
				"GET /bundle.js?v=1":              pageStatus,
				"GET /_app/immutable/bundle.1.js": pageStatus,
				"GET /props":                      401,
				"GET /_app/../props":              401,
				"GET /_app/%2e%2e/props":          401,
				"POST /":                          401,
				"POST " + gatetest.ChatPath:       401,
			} {
				method, path, _ := strings.Cut(request, " ")
				res, text := gatetest.Ask(t, entry, method, path, "")
				if res.StatusCode != want || want == 200 && text != "" {
					t.Errorf("%s, %s: got %d %q, want %d and no key at the server",
						kind, request, res.StatusCode, text, want)
				}
			}
		}
	})
}
