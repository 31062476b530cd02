// SPDX-License-Identifier: Apache-2.0

package main

import (
	"fmt"
	"io"
	"strings"
	"testing"

	"github.com/hastate/hastate/gate/resume"
)

func TestGateOptions_ReachTheGate(t *testing.T) {
	const (
		file    = "gate: {resume: Same, rewrite_host: true, trusted_proxies: [10.1.2.3/8, 192.0.2.1, '::1'], limits: {kept_body: 1MiB}}"
		proxies = "10.1.2.3/8, 192.0.2.1,::1"
	)
	env := map[string]string{"HANODE_GATE_RESUME": "SAME", "HANODE_GATE_REWRITE_HOST": "true", "HANODE_GATE_TRUSTED_PROXIES": proxies}
	for source, get := range map[string]func() (options, error){
		"file":        func() (options, error) { return load(t, file, nil) },
		"environment": func() (options, error) { return load(t, "", env) },
		"flags": func() (options, error) {
			return load(t, "", nil, "--gate-resume=same", "--gate-rewrite-host", "--gate-trusted-proxies", proxies)
		},
	} {
		o, err := get()
		if err != nil {
			t.Fatal(err)
		}
		cfg, err := nodeConfig(o.normalized(), io.Discard)
		if g := cfg.Gate; err != nil || g.Resume != resume.Same || !g.RewriteHost || fmt.Sprint(g.TrustedProxies) != "[10.0.0.0/8 192.0.2.1/32 ::1/128]" {
			t.Errorf("%s: %+v, %v", source, g, err)
		}
	}
	if code, _, stderr := hanode("config", "check", "--gate-trusted-proxies=lb.example.org"); code != exitUsage || !strings.Contains(stderr, "is not a CIDR range") {
		t.Errorf("a host name as a trusted proxy: exit %d, %s", code, stderr)
	}
}

func TestInstanceFence(t *testing.T) {
	base := []string{"config", "check", "--node-id=n1", "--data-dir=d", "--instance-kind=openai", "--instance-target=http://127.0.0.1:8080"}
	for args, want := range map[string]string{
		"--gate-listen=127.0.0.1:0":                       "",
		"--gate-listen=127.0.0.1:0 --instance-fence=Gate": "",
		"--gate-listen=127.0.0.1:0 --instance-fence=kill": "demote hook",
		"--gate-listen=127.0.0.1:0 --instance-fence=wall": "wall",
		"--instance-fence=gate":                           "has no gate",
	} {
		if code, _, stderr := hanode(append(base, strings.Fields(args)...)...); (code == exitOK) != (want == "") || !strings.Contains(stderr, want) {
			t.Errorf("%s: exit %d, stderr %q, want %q", args, code, stderr, want)
		}
	}
}
