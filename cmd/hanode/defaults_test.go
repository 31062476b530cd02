// SPDX-License-Identifier: Apache-2.0

//go:build linux

package main

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/hastate/hastate/internal/testutil/memdir"
)

// repeatedDefault matches the lines that a fleet's files have only for the sake of an older release.
var repeatedDefault = regexp.MustCompile(`(?m)^ +(protect|resume|rewrite_host|canary): .*\n`)

func TestDefaults_AreThoseOfAFleet(t *testing.T) {
	for _, model := range []string{
		"preset: vllm, target: 'http://127.0.0.1:1'",
		"preset: ollama, model: m, target: 'http://127.0.0.1:1'",
		"preset: openai, urls: ['http://gpu:1']",
	} {
		dir := memdir.New(t)
		if !initAndCheck(t, dir, "hosts: a\nmodels: {default: {"+model+"}}") {
			t.Fatalf("init refuses %s", model)
		}
		files, _ := filepath.Glob(dir + "/a/*/hanode.yaml")
		file := files[0] // the server's
		_, stated, _ := hanode("config", "check", "--print", "-c", file)

		text, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(file, repeatedDefault.ReplaceAll(text, nil), 0o600); err != nil {
			t.Fatal(err)
		}
		_, implied, stderr := hanode("config", "check", "--print", "-c", file)
		if implied != stated || !strings.Contains(implied, "protect: true") {
			t.Errorf("%s: a fleet has\n%s\nbut the defaults are\n%s%s", model, stated, implied, stderr)
		}
	}
}

// The script asks the installed hanode, which accepts what this one refuses, and prints no new keys.
func TestPreinstall_RefusesWhatTheNodeWould(t *testing.T) {
	const (
		open     = "gate:\n  listen: 10.0.0.1:8080\n  api_keys_file: \"\"\nnice: 0\n"
		toBucket = "backup:\n  to: s3://b\n  recipients: []\nnice: 0\n"
	)
	for _, c := range []struct{ printed, variables, want string }{
		{open, "", "HANODE_GATE_OPEN=true"},
		{open, "HANODE_GATE_OPEN=true", ""},
		{open, "HANODE_GATE_OPEN=false", "HANODE_GATE_OPEN=true"},
		{strings.Replace(open, `""`, "/keys", 1), "", ""},
		{strings.Replace(open, "10.0.0.1:8080", "'[::1]:8080'", 1), "", ""},
		{strings.Replace(open, "nice", "  open: true\nnice", 1), "", ""},
		{toBucket, "", "HANODE_BACKUP_UNENCRYPTED=true"},
		{toBucket, "HANODE_BACKUP_UNENCRYPTED=true", ""},
		{strings.Replace(toBucket, "[]", "\n    - age1", 1), "", ""},
		{strings.Replace(toBucket, "s3://b", "/dev/shm/not/there/yet", 1), "", ""},
		{strings.Replace(toBucket, "s3://b", "/proc/share", 1), "", "HANODE_BACKUP_UNENCRYPTED=true"},
	} {
		root := t.TempDir()
		if err := os.MkdirAll(root+"/etc/hanode", 0o700); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(root+"/etc/hanode/node.env", []byte(c.variables), 0o600); err != nil {
			t.Fatal(err)
		}

		// The user hanode seems to exist, so the script changes nothing.
		const script = `hanode() { printf %s "$PRINTED"; }; getent() { :; }; . ../../deploy/packages/preinstall.sh`
		cmd := exec.CommandContext(t.Context(), "sh", "-c", script)
		cmd.Env = append(os.Environ(), "DPKG_ROOT="+root, "PRINTED="+c.printed)
		out, err := cmd.CombinedOutput()
		if (err == nil) != (c.want == "") || !strings.Contains(string(out), c.want) {
			t.Errorf("%+v: %v: %s", c, err, out)
		}
	}
}
