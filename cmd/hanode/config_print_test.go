// SPDX-License-Identifier: Apache-2.0

//go:build linux

package main

import (
	"strings"
	"testing"
)

func TestConfigCheck_Print(t *testing.T) {
	t.Setenv("HANODE_PROFILE", "wan")
	file := writeConfig(t,
		[]byte("node_id: from-file\nprofile: fast\nbootstrap_expect: 1\ngate: {listen: '127.0.0.1:8443'}\n"))
	base := []string{
		"config", "check", "--print", "-c", file, "--data-dir", t.TempDir(), "--instance-api-key-file",
		writeConfig(t, []byte("s3cret")),
	}
	for want, args := range map[string][]string{
		"node_id: from-file|profile: wan|advertise: 127.0.0.1:8443|fence: gate|resume: always|timeout: " +
			"5s|prefill: 5m0s|- env": {
			"--instance-kind=vllm", "--instance-target=http://127.0.0.1:1", "--", "env", "HF_TOKEN=s3cret", "vllm",
			"--api-key", "s3cret",
		},
		"fence: kill|timeout: 2s|127.0.0.1:1/health": {
			"--instance-kind=http",
			"--instance-target=http://me:s3cret@127.0.0.1:1/health?token=s3cret",
			"--instance-demote=true,s3cret",
		},
	} {
		code, stdout, stderr := hanode(append(base, args...)...)
		for line := range strings.SplitSeq(want, "|") {
			if code != exitOK || !strings.Contains(stdout, line) || strings.Contains(stdout, "s3cret") {
				t.Fatalf("want %q and no secret: exit code %d\n%s%s", line, code, stdout, stderr)
			}
		}
		if code, _, stderr := hanode("config", "check", "-c", writeConfig(t, []byte(stdout))); code != exitOK {
			t.Errorf("the output is not a valid file: %s", stderr)
		}
	}
}
