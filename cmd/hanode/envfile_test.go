// SPDX-License-Identifier: Apache-2.0

//go:build linux

package main

import (
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/hastate/hastate/internal/hanode/config"
)

func TestConfigCheck_IncludesEnvFile(t *testing.T) {
	file := writeConfig(t, []byte("node_id: n1\ndata_dir: /var/lib/hanode\nbootstrap_expect: 1\n"))
	err := os.WriteFile(
		filepath.Join(filepath.Dir(file), config.EnvFile),
		[]byte("HANODE_PROFILE=wan\nHF_TOKEN=secret # mine\n"),
		0o600,
	)
	if err != nil {
		t.Fatal(err)
	}
	code, stdout, stderr := hanode("config", "check", "-c", file, "--print")
	if code != exitOK || !strings.Contains(stdout, "profile: wan") || !strings.Contains(stdout, "HF_TOKEN") ||
		!strings.Contains(stderr, "line 2: the comment after HF_TOKEN") || strings.Contains(stdout+stderr, "secret") {
		t.Errorf("exit %d\n%s\n%s", code, stdout, stderr)
	}
}

func TestRun_AppliesEnvFile(t *testing.T) {
	file := writeConfig(t, []byte("node_id: n1\nbootstrap_expect: 1\nlisten: 127.0.0.1:0\nhttp_listen: ''\n"))
	err := os.WriteFile(filepath.Join(filepath.Dir(file), config.EnvFile), []byte("HF_HOME=/srv/secret\n"), 0o600)
	if err != nil {
		t.Fatal(err)
	}
	t.Setenv("HF_HOME", "/from/the/shell")
	t.Setenv("HANODE_DATA_DIR", filepath.Join(file, "unusable"))
	_, _, stderr := hanode("run", "-c", file)
	if !strings.Contains(stderr, "node.env sets HF_HOME\n") || strings.Contains(stderr, "secret") {
		t.Errorf("want the variable's name, and not its value: %s", stderr)
	}
	defer config.ApplyEnvFile(filepath.Join(filepath.Dir(file), config.EnvFile), io.Discard)()
	if got := os.Getenv("HF_HOME"); got != "/srv/secret" {
		t.Errorf("the server would get %q", got)
	}
}
