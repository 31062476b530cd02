// SPDX-License-Identifier: Apache-2.0

//go:build linux

package main

import (
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/hastate/hastate/gate/resume"
	"github.com/hastate/hastate/internal/gate/proxy"
	"github.com/hastate/hastate/internal/hanode/config"
)

func TestGateOptions_ReachTheGate(t *testing.T) {
	const (
		file = "gate: {resume: Same, rewrite_host: true, trusted_proxies: [10.1.2.3/8, 192.0.2.1, '::1'], limits: " +
			"{kept_body: 1MiB}}"
		proxies = "10.1.2.3/8, 192.0.2.1,::1"
	)
	env := map[string]string{
		"HANODE_GATE_RESUME":          "SAME",
		"HANODE_GATE_REWRITE_HOST":    "true",
		"HANODE_GATE_TRUSTED_PROXIES": proxies,
	}
	for source, get := range map[string]func() (config.Options, error){
		"file":        func() (config.Options, error) { return load(t, file, nil) },
		"environment": func() (config.Options, error) { return load(t, "", env) },
		"flags": func() (config.Options, error) {
			return load(t, "", nil, "--gate-resume=same", "--gate-rewrite-host", "--gate-trusted-proxies", proxies)
		},
	} {
		o, err := get()
		if err != nil {
			t.Fatal(err)
		}
		cfg, err := config.NodeConfig(o.Normalized(), io.Discard)
		g := cfg.Gate
		if err != nil ||
			g.Resume != resume.Same ||
			!g.RewriteHost ||
			fmt.Sprint(g.TrustedProxies) != "[10.0.0.0/8 192.0.2.1/32 ::1/128]" {
			t.Errorf("%s: %+v, %v", source, g, err)
		}
	}
	code, _, stderr := hanode("config", "check", "--gate-trusted-proxies=lb.example.org")
	if code != exitUsage || !strings.Contains(stderr, "is not a CIDR range") {
		t.Errorf("a host name as a trusted proxy: exit %d, %s", code, stderr)
	}
}

func TestInstanceFence(t *testing.T) {
	base := []string{
		"config",
		"check",
		"--node-id=n1",
		"--data-dir=d",
		"--instance-kind=openai",
		"--instance-target=http://127.0.0.1:8080",
	}
	for args, want := range map[string]string{
		"--gate-listen=127.0.0.1:0":                       "",
		"--gate-listen=127.0.0.1:0 --instance-fence=Gate": "",
		"--gate-listen=127.0.0.1:0 --instance-fence=kill": "demote hook",
		"--gate-listen=127.0.0.1:0 --instance-fence=wall": "wall",
		"--instance-fence=gate":                           "has no gate",
	} {
		code, _, stderr := hanode(append(base, strings.Fields(args)...)...)
		if (code == exitOK) != (want == "") || !strings.Contains(stderr, want) {
			t.Errorf("%s: exit %d, stderr %q, want %q", args, code, stderr, want)
		}
	}
}

func TestGateOptions_FallbackLimitsAndProtection(t *testing.T) {
	key := filepath.Join(t.TempDir(), "key")
	if err := os.WriteFile(key, []byte("secret\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	keys := "protect: true, fallback: [Standby, 'https://a.example/V1'], fallback_model: m, fallback_key_file: " + key +
		", client: {key: api-key, rate: 5/day, burst: 2, concurrent: 3, body_bytes: 1KiB}"
	flags := strings.Fields("--gate-protect --gate-fallback=Standby,https://a.example/V1 --gate-fallback-model=m " +
		"--gate-client-key=api-key " +
		"--gate-client-rate=5/day --gate-client-burst=2 --gate-client-concurrent=3 --gate-client-body-bytes=1KiB " +
		"--gate-fallback-key-file=" +
		key)
	for file, args := range map[string][]string{
		"gate: {" + keys + "}":             nil,
		"gate: {routes: [{" + keys + "}]}": nil,
		"":                                 flags,
	} {
		o, err := load(t, file, nil, append(args, "--gate-ignore-group-header", "--gate-allow-paths=/a,GET:/b")...)
		if err != nil {
			t.Fatal(err)
		}
		cfg, err := config.NodeConfig(o, io.Discard)
		c := cfg.Gate
		if err != nil || c.Validate() != nil {
			t.Fatal(err, c.Validate())
		}
		r := append(c.Routes, proxy.Route{Fallback: c.Fallback, Clients: c.Clients, Protect: c.Protect})[0]
		got := fmt.Sprintln(
			r.Fallback.Targets,
			r.Fallback.Model,
			r.Fallback.Authorization(),
			*r.Clients,
			r.Protect,
			c.IgnoreGroupHeader,
			c.AllowPaths,
		)
		want := "[standby https://a.example/V1] m Bearer secret {api-key 5/day 2 3 1024} true true [/a GET:/b]\n"
		if got != want {
			t.Errorf("%q: got %swant %s", file, got, want)
		}
	}
	for flag, want := range map[string]string{
		"--gate-fallback=spare":                        "unknown target",
		"--gate-fallback=http://a.example":             "has no TLS",
		"--gate-client-rate=5":                         "invalid rate",
		"--gate-fallback-key-file=" + key + ".missing": "API key",
	} {
		code, _, stderr := hanode("config", "check", "--gate-listen=127.0.0.1:0", flag)
		if code != exitUsage || !strings.Contains(stderr, want) {
			t.Errorf("%s: exit %d, %s", flag, code, stderr)
		}
	}
}

func TestGateFeatures_WithoutAGateAreAWarning(t *testing.T) {
	for _, flag := range []string{
		"--gate-warm", "--gate-fallback=standby", "--gate-client-rate=1/s", "--gate-protect",
	} {
		for listen, warns := range map[string]bool{"": true, "127.0.0.1:8080": false} {
			code, _, stderr := hanode(
				"config", "check", "--node-id=n1", "--data-dir", t.TempDir(), "--bootstrap-expect=1",
				"--gate-listen="+listen, flag,
			)
			if code != exitOK || strings.Contains(stderr, "no gate without --gate-listen") != warns {
				t.Errorf("%s with --gate-listen=%s: exit %d, %q", flag, listen, code, stderr)
			}
		}
	}
}
