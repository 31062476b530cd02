// SPDX-License-Identifier: Apache-2.0

//go:build linux

package main

import (
	"cmp"
	"io"
	"math/rand/v2"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/hastate/hastate/internal/engine/kinds"
	"github.com/hastate/hastate/internal/fleet/install"
	"github.com/hastate/hastate/internal/fleet/provision"
	"github.com/hastate/hastate/internal/hanode/config"
	"github.com/hastate/hastate/internal/testutil/memdir"
)

var (
	incomplete   = regexp.MustCompile(`need the model that it starts with|remove sudo`)
	cacheWarning = regexp.MustCompile(`.*removes the container with its caches.*\n`)
)

// initAndCheck returns false if init refuses the file. Otherwise hanode must accept each node's
// files.
func initAndCheck(t *testing.T, dir, text string) bool {
	t.Helper()
	err := cmp.Or(os.WriteFile(filepath.Join(dir, provision.FleetFile), []byte(text), 0o600),
		os.WriteFile(filepath.Join(dir, "key"), []byte("k\n"), 0o600))
	if err != nil {
		t.Fatal(err)
	}
	plan, err := provision.NewPlan(provision.Request{Dir: dir, CheckNode: config.CheckGenerated})
	if err != nil {
		if !strings.Contains(err.Error(), provision.FleetFile+": line ") {
			t.Errorf("the error names no line: %v\n%s", err, text)
		}
		return false
	}
	if err := plan.Write(); err != nil {
		t.Fatal(err)
	}
	for _, h := range plan.Hosts {
		units, err := install.ReadServerList(plan.Path(h.ID))
		if err != nil {
			t.Fatal(err)
		}
		for _, unit := range append(units, install.HostUnit) {
			// The server of the flags gets a warning from init where another is refused.
			if unit == install.HostUnit && incomplete.MatchString(strings.Join(plan.Warnings, "\n")) {
				continue
			}
			code, _, stderr := hanode("config", "check", "-c", plan.Path(h.ID, string(unit), provision.ConfigFile))
			if code != exitOK || cacheWarning.ReplaceAllString(stderr, "") != "" {
				t.Fatalf("%s/%s: %s\n%s", h.ID, unit, stderr, text)
			}
		}
	}
	return true
}

func stubPrograms(t *testing.T) {
	t.Helper()
	bin := t.TempDir()
	for _, name := range []string{"vllm", "llama-server", "ollama", "docker", "podman", "server", "ssh", "sudo"} {
		if err := os.Symlink("/bin/true", filepath.Join(bin, name)); err != nil {
			t.Fatal(err)
		}
	}
	t.Setenv("PATH", bin+":"+os.Getenv("PATH"))
}

// TestInit_WhateverItWritesIsAccepted applies random files, several to each directory.
func TestInit_WhateverItWritesIsAccepted(t *testing.T) {
	stubPrograms(t)
	r := rand.New(rand.NewPCG(1, 2))
	one := func(choices ...string) string { return choices[r.IntN(len(choices))] + "\n" }
	some := func(prefix string, choices ...string) (text string) {
		for _, choice := range choices {
			if r.IntN(len(choices)) == 0 {
				text += prefix + choice + "\n"
			}
		}
		return text
	}
	accepted, dir := 0, ""
	for i := range 200 {
		if i%60 == 0 {
			dir = memdir.New(t)
		}
		text := "hosts: " + one("GPU1.test", "['::1']", "127.0.0.2") +
			some("", "vip: 192.0.2.1/24", "profile: WAN", "access_log: yes",
				"backup_to: "+one("/mnt/b", "/mnt/a b", "/var/lib/hanode/../hanode/b", "file:///mnt/b"),
				"keys: {a.b: client-key-x, owner: 0123456789abcdef+/=}",
				"allow_paths: "+one("/x/*/y", "GET:/ui/**", "/a/../b", "/a*")) + "models:\n"
		for _, group := range [][]string{{"default"}, {"Chat_1.5"}, {"default", "true"}, {"e", "f"}}[r.IntN(4)] {
			text += "  " + group + ":\n    preset: " + one(kinds.InferenceNames()...) + "    " + one(
				"command: vllm serve /m", "command: llama-server -a 'x,y'", "command: A=1 ollama serve",
				"command: server --port={port} --host localhost {version}",
				"command: docker run -v /a:/b vllm/vllm-openai",
				"command: podman run --network=host i --host ::1 --port {port}", "command: ssh a b",
				"command: sudo server",
				"command: docker start x", `command: [server, "{port}", "", "null", "a\nb", --host=127.0.0.1]`,
				"target: https://localhost:9/v1", "target: '127.0.0.1:9'",
				"urls: ['http://[::2]:1', https://api.test/v1]", "urls: http://x.test/a",
			) +
				some(
					"    ",
					"names: "+one(`["*"]`, "[a/b:latest, 'c#*', null, 010]", "[é, x*y]"),
					one("gpus: [0+1, GPU-0123abcd-01]", "replicas: 2"),
					"model: m:1",
					`env: {A: "it's \"$x\" # \\", B: ""}`,
					"version: m:v1",
					"single_primary: true",
					"store_responses: true",
					"api_key_file: key",
					"allow_exposed: true",
					"stall: {idle: 1m}",
				)
		}
		if initAndCheck(t, dir, text) {
			accepted++
		}
	}
	t.Logf("init accepted %d files", accepted)
	if accepted < 30 {
		t.Error("that is too few to show anything")
	}
}

func TestInit_FilesInTheManual(t *testing.T) {
	stubPrograms(t)
	for _, page := range []string{"production.md", "reference/fleet-file.md"} {
		data, _ := os.ReadFile("../../docs/" + page)
		m := regexp.MustCompile("```yaml\n([^`]*\nmodels:\n[^`]*)```").FindStringSubmatch(string(data))
		if m == nil ||
			strings.Count(m[1], "\n") > 20 ||
			!initAndCheck(
				t,
				t.TempDir(),
				regexp.MustCompile(`/(?:opt/\S+|usr/local)/bin/`).ReplaceAllString(m[1], ""),
			) {
			t.Errorf("%s needs a valid file of at most 20 lines: %q", page, m)
		}
	}
}

func TestInit_ExamplesOfTheTaskPages(t *testing.T) {
	stubPrograms(t)
	wholeFile := regexp.MustCompile("```yaml\n(hosts:[^`]*)```")
	programDir := regexp.MustCompile(`/(?:opt/\S+|usr/local)/bin/`)
	ownProgram := regexp.MustCompile(`(command:(?: >-)?\s+)(?:uvicorn|python|whisper-server|\S+/notes)`)
	pages, _ := filepath.Glob("../../docs/*.md")
	recipes, _ := filepath.Glob("../../docs/recipes/*.md")

	checked := 0
	for _, page := range append(pages, recipes...) {
		data, err := os.ReadFile(page)
		if err != nil {
			t.Fatal(err)
		}
		for _, match := range wholeFile.FindAllStringSubmatch(string(data), -1) {
			// Use the programs of stubPrograms, and the key file of initAndCheck.
			file := programDir.ReplaceAllString(match[1], "")
			file = ownProgram.ReplaceAllString(file, "${1}server")
			file = strings.ReplaceAll(file, "provider-key", "key")
			if !initAndCheck(t, memdir.New(t), file) {
				t.Errorf("init refuses this file of %s:\n%s", page, file)
			}
			checked++
		}
	}
	if checked <= len(recipes) {
		t.Errorf("found only %d files", checked)
	}
}

func TestInit_VariablesArriveUnchanged(t *testing.T) {
	dir := t.TempDir()
	initAndCheck(t, dir,
		"hosts: a\nmodels: {m: {preset: ollama, command: 'true', env: {A: \"it's \\\"$HOME\\\" # \\\\\\n \"}}}")
	got, err := config.ReadEnvFile(filepath.Join(dir, "a", "m-1", config.EnvFile), io.Discard)
	if got["A"] != "it's \"$HOME\" # \\\n " {
		t.Errorf("got %q, %v", got, err)
	}
}

func TestInit_OwnServersAreAccepted(t *testing.T) {
	stubPrograms(t)
	const file = `hosts: [a, b]
backup_to: none
models:
  web: {command: "server {port}", stateless: /predict, canary: {path: /predict, body: '{"x": 1}'}}
  raw: {preset: tcp, command: "server {port} {port2}", paths: /run}
  rpc: {preset: grpc-health, command: "server {port} {port2}", stateless: /pkg.Scorer/Score}
  sdk: {preset: grpc, command: "server {port}", paths: /pkg.Agent/*}
  oip: {preset: mlserver, command: server, replicas: 2, gate: {client: {key: api-key, rate: 5/s}}}
`
	if !initAndCheck(t, memdir.New(t), file) {
		t.Error("init refuses the file")
	}
}

func TestInit_ErrorsOfANodeNameTheKey(t *testing.T) {
	dir := memdir.New(t)
	initAndCheck(t, dir, "hosts: a\nmodels: {m: {preset: ollama, command: 'true'}}")
	_, _, stderr := hanode("config", "check", "-c", filepath.Join(dir, "a", provision.ConfigFile), "--backup-keep", "3")
	if !strings.Contains(stderr, "add backup_to in fleet.yaml") {
		t.Error(stderr)
	}
}
