// SPDX-License-Identifier: Apache-2.0

package main

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/hastate/hastate/internal/engine/preset"
	"github.com/hastate/hastate/internal/fleet/apply"
	"github.com/hastate/hastate/internal/testutil/compat"
)

func TestCompat_Flags(t *testing.T) { compat.Check(t, "hactl-flags", compat.Flags(new(app).root())) }

func TestCompat_ConfigKeys(t *testing.T) {
	compat.Check(t, "hactl-config", compat.Fields[config]("yaml", ""))
}

func TestCompat_Environment(t *testing.T) {
	var read []string
	dir, addr := t.TempDir(), newFakeNode().serve(t)
	t.Setenv("XDG_CONFIG_HOME", dir)
	runHere(t, nil, "context", "set", "test", "--endpoints", addr)
	if files, _ := filepath.Glob(filepath.Join(dir, "*", "*")); len(files) > 0 {
		read = append(read, "XDG_CONFIG_HOME"+strings.TrimPrefix(files[0], dir))
	}
	t.Setenv("HACTL_ENDPOINTS", "127.0.0.1:1")
	if target, err := new(app).resolveTarget(); err == nil && strings.Join(target.Endpoints, ",") == "127.0.0.1:1" {
		read = append(read, "HACTL_ENDPOINTS")
	}
	file := filepath.Join(dir, "other.yaml")
	t.Setenv("HACTL_CONFIG", file)
	runHere(t, nil, "context", "set", "test", "--endpoints", addr)
	if _, err := os.Stat(file); err == nil {
		read = append(read, "HACTL_CONFIG")
	}
	compat.Check(t, "hactl-environment", read)
}

func TestCompat_ExitCodes(t *testing.T) {
	t.Parallel()
	var lines []string
	addr := newFakeNode().serve(t)
	for name, command := range map[string]string{
		"success":         "primary chat",
		"not found":       "primary missing",
		"unknown command": "no-such-command",
		"unknown flag":    "status --no-such-flag",
		"not confirmed":   "failover chat --to n2",
		"no leader":       "group pause noleader --timeout 2s",
		"outcome unknown": "switchover unknown",
	} {
		code, _, _ := runHere(t, nil, append(strings.Fields(command), "--endpoints", addr)...)
		lines = append(lines, fmt.Sprintf("%d %s", code, name))
	}
	compat.Check(t, "hactl-exit-codes", append(lines, fmt.Sprint(exitDenied, " permission denied")))
}

// jsonCommands run in this order against one fake node. Fields of API messages that the fake
// leaves unset are covered by buf breaking.
var jsonCommands = []string{
	"version",
	"status",
	"primary chat",
	"watch --count 2",
	"history chat",
	"switchover chat",
	"failover chat --to n2 --yes",
	"group list",
	"group show chat",
	"group set chat --drain 5s",
	"group pause chat",
	"group resume chat",
	"group delete other --yes",
	"member list",
	"member add n4 127.0.0.1:7004",
	"member promote n2",
	"member demote n2",
	"member remove n2 --yes",
	"leader show",
	"leader transfer",
	"session -g chat put a x",
	"session -g chat append a y",
	"session -g chat get a",
	"session -g chat list",
	"session watch --count 2",
	"session -g chat delete a",
	"session -g chat put b x",
	"session -g chat delete --prefix b --yes",
	"model register llama:v7 --digest " + digest,
	"model list",
	"model show llama:v7",
	"model alias llama champion v7",
	"model retire llama:v6",
	"rollout start chat llama:v7",
	"rollout status chat",
	"rollout pause chat",
	"rollout resume chat",
	"rollout abort chat",
	"snapshot save state.hasnap",
	"snapshot inspect state.hasnap",
	"snapshot restore state.hasnap --yes",
	"context set test",
	"context use test",
	"context list",
	"preset list",
	"preset show vllm",
	"cert init --dir pki",
	"--version",
	"init --dir prod --hosts a.test --preset ollama",
}

func TestCompat_JSON(t *testing.T) {
	addr := newFakeNode().serve(t)
	t.Chdir(t.TempDir())
	t.Setenv("XDG_CONFIG_HOME", t.TempDir())
	lines := append(compat.Fields[examined]("json", "preset test: "),
		compat.Fields[preset.Preset]("json", "preset: ")...)
	lines = slices.Concat(
		lines,
		compat.Fields[verified]("json", "backup verify: "),
		compat.Fields[probeResult]("json", "drill probe: "),
		compat.Fields[purgeResult]("json", "session purge: "),
	)
	lines = append(lines, compat.Fields[apply.Step]("json", "apply step: ")...)
	for _, command := range jsonCommands {
		var stdout bytes.Buffer
		args := append(strings.Fields(command), "-o", "json", "--endpoints", addr)
		if code := run(t.Context(), args, nil, &stdout, os.Stderr); code != exitOK {
			t.Errorf("hactl %s: exit code %d", command, code)
			continue
		}
		name, _, _ := strings.Cut(command, " --digest")
		lines = append(lines, compat.JSON(t, name+": ", stdout.Bytes())...)
	}
	compat.Check(t, "hactl-json", lines)
}
