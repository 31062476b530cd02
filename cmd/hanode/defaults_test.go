// SPDX-License-Identifier: Apache-2.0

//go:build linux

package main

import (
	"os"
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
