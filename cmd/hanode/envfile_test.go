// SPDX-License-Identifier: Apache-2.0

//go:build linux

package main

import (
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// The values are those that systemd 252 gives to A.
func TestParseEnvFile(t *testing.T) {
	for _, test := range []struct{ text, value, warning string }{
		{"# note\n; note\n\n A = x y \r\nB=1", "x y", ""},
		{`A="x # \"y\" \z" 'w'`, `x # "y" \zw`, ""},
		{"A=x\\\ny#z", "xy#z", ""},
		{"A='${B}'", "${B}", ""},
		{"B=1\nA=x  # note", "x  # note", "line 2: the comment after A"},
		{`A="x" # note`, "x# note", "the comment after A"},
		{"export A=x", "", "without 'export'"},
		{"\ufeffA=x", "", "byte order mark"},
		{"A: x", "", "systemd ignores it"},
		{"A=/opt/bin:$PATH", "/opt/bin:$PATH", "does not expand"},
		{"A=\"x\nB=1", "x\nB=1", "is not closed"},
	} {
		variables, warnings := parseEnvFile(test.text)
		if got := strings.Join(warnings, "\n"); variables["A"] != test.value || !strings.Contains(got, test.warning) || test.warning == "" && got != "" {
			t.Errorf("%q: value %q, warnings %q", test.text, variables["A"], got)
		}
	}
}

func TestConfigCheck_IncludesEnvFile(t *testing.T) {
	file := writeConfig(t, []byte("node_id: n1\ndata_dir: /var/lib/hanode\nbootstrap_expect: 1\n"))
	if err := os.WriteFile(filepath.Join(filepath.Dir(file), envFile), []byte("HANODE_PROFILE=wan\nHF_TOKEN=secret # mine\n"), 0o600); err != nil {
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
	if err := os.WriteFile(filepath.Join(filepath.Dir(file), envFile), []byte("HF_HOME=/srv/secret\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	t.Setenv("HF_HOME", "/from/the/shell")
	t.Setenv("HANODE_DATA_DIR", filepath.Join(file, "unusable"))
	if _, _, stderr := hanode("run", "-c", file); !strings.Contains(stderr, "node.env sets HF_HOME\n") || strings.Contains(stderr, "secret") {
		t.Errorf("want the variable's name, and not its value: %s", stderr)
	}
	defer applyEnvFile(filepath.Join(filepath.Dir(file), envFile), io.Discard)()
	if got := os.Getenv("HF_HOME"); got != "/srv/secret" {
		t.Errorf("the server would get %q", got)
	}
}
