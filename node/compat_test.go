// SPDX-License-Identifier: Apache-2.0

package node

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/hastate/hastate/internal/engine/adapter"
	"github.com/hastate/hastate/internal/engine/child"
	"github.com/hastate/hastate/internal/testutil/compat"
	"github.com/hastate/hastate/internal/testutil/wait"
)

// runFullNode runs a one-node cluster with every HTTP route and metric enabled, and waits until
// its instance is the primary.
func runFullNode(t *testing.T) *Node {
	t.Helper()
	server := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	t.Cleanup(server.Close)
	process, err := child.New(child.Config{Command: []string{"true"}, Mark: "test"})
	if err != nil {
		t.Fatal(err)
	}
	c := single(t.TempDir())
	c.HTTPListen, c.PProf, c.Gate.Listen = "127.0.0.1:0", true, "127.0.0.1:0"
	c.Gate.Limits.HoldTime = 50 * time.Millisecond
	c.Instances = []InstanceConfig{{
		Group: "chat", Address: server.Listener.Addr().String(), Metrics: process.Metrics("chat"),
		Attach: adapter.Config{Kind: "http", Target: server.URL, Hooks: adapter.Hooks{Demote: []string{"true"}}},
	}}
	c.Gate.Group = "vacant"
	n := opens(t, c)
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- n.Run(ctx) }()
	t.Cleanup(func() {
		cancel()
		if err := <-done; err != nil {
			t.Error(err)
		}
	})
	wait.Until(t, 30*time.Second, func() error {
		if code, body := httpGet(t, n.HTTPAddress(), "/primary"); code != http.StatusOK {
			return fmt.Errorf("no primary: %s", body)
		}
		return nil
	})
	return n
}

func httpGet(t *testing.T, address, path string) (int, []byte) {
	t.Helper()
	req, err := http.NewRequestWithContext(t.Context(), http.MethodGet, "http://"+address+path, nil)
	if err != nil {
		t.Fatal(err)
	}
	req.Close = true
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	if err != nil {
		t.Fatal(err)
	}
	return resp.StatusCode, body
}

func TestCompat_HTTP(t *testing.T) {
	n := runFullNode(t)
	var lines []string
	for path, want := range map[string]int{
		"/livez":                 200,
		"/readyz":                200,
		"/readyz?instances=true": 200,
		"/primary":               200,
		"/primary?group=other":   503,
		"/standby":               503,
	} {
		wait.Until(t, 30*time.Second, func() error {
			code, body := httpGet(t, n.HTTPAddress(), path)
			if code != want {
				return fmt.Errorf("GET %s: %d %s, want %d", path, code, body, want)
			}
			lines = append(lines, fmt.Sprintf("GET %s %d", path, code))
			lines = append(lines, compat.JSON(t, "GET "+path+" ", body)...)
			return nil
		})
	}
	for _, path := range []string{
		"/metrics", "/debug/pprof/", "/debug/pprof/heap", "/debug/pprof/profile?seconds=1",
		"/debug/pprof/trace?seconds=0.01",
	} {
		code, _ := httpGet(t, n.HTTPAddress(), path)
		lines = append(lines, fmt.Sprintf("GET %s %d", path, code))
	}
	for _, path := range []string{"/generate", "/v1/completions"} {
		code, body := httpGet(t, n.GateAddress(), path)
		lines = append(lines, compat.JSON(t, fmt.Sprintf("gate without a primary %s %d ", path, code), body)...)
	}
	compat.Check(t, "http", append(lines, gateHeaders(t, n)...))
}

// gateHeaders lists the gate's own headers in the response to a request that selects its group
// by header.
func gateHeaders(t *testing.T, n *Node) []string {
	t.Helper()
	var lines []string
	wait.Until(t, 30*time.Second, func() error {
		req, err := http.NewRequestWithContext(t.Context(), http.MethodGet, "http://"+n.GateAddress(), nil)
		if err != nil {
			return err
		}
		req.Close = true
		req.Header.Set("X-Ha-Group", "chat")
		resp, err := http.DefaultClient.Do(req)
		if err != nil {
			return err
		}
		defer resp.Body.Close()
		if resp.StatusCode != http.StatusOK {
			return fmt.Errorf("request with X-Ha-Group: %s", resp.Status)
		}
		for name := range resp.Header {
			if strings.HasPrefix(name, "X-Ha-") {
				lines = append(lines, "gate response header "+name)
			}
		}
		return nil
	})
	return lines
}

// descText matches prometheus.Desc.String, the only access to the name and labels of a metric
// that has no sample yet.
var descText = regexp.MustCompile(`^Desc\{fqName: "(hastate_\w+)".*constLabels: \{(.*)\}, variableLabels: \{(.*)\}\}$`)

func TestCompat_Metrics(t *testing.T) {
	n := runFullNode(t)
	descs := make(chan *prometheus.Desc)
	go func() {
		defer close(descs)
		n.httpServer.Registry.Describe(descs)
	}()
	var lines []string
	for desc := range descs {
		m := descText.FindStringSubmatch(desc.String())
		if m == nil {
			continue
		}
		lines = append(lines, m[1])
		for _, label := range strings.FieldsFunc(m[2]+","+m[3], func(r rune) bool { return r == ',' }) {
			name, _, _ := strings.Cut(label, "=")
			lines = append(lines, m[1]+" label "+name)
		}
	}
	_, body := httpGet(t, n.HTTPAddress(), "/metrics")
	for _, m := range regexp.MustCompile(`(?m)^# TYPE (hastate_\w+) (\w+)$`).FindAllSubmatch(body, -1) {
		lines = append(lines, fmt.Sprintf("%s type %s", m[1], m[2]))
	}
	compat.Check(t, "metrics", lines)
}
