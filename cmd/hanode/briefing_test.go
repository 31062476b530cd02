// SPDX-License-Identifier: Apache-2.0

//go:build linux

package main

import (
	"log/slog"
	"os"
	"path/filepath"
	"testing"

	"github.com/hastate/hastate/internal/engine/adapter"
	"github.com/hastate/hastate/internal/hanode/config"
	"github.com/hastate/hastate/internal/state/serverenv"
	"github.com/hastate/hastate/node"
)

func TestBrief_AContainerNeverGetsTheNodesKey(t *testing.T) {
	dir := t.TempDir()
	write := func(name, text string) string {
		path := filepath.Join(dir, name)
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		return path
	}
	o := config.Options{DataDir: filepath.Join(dir, "data"), Listen: "127.0.0.1:7001"}
	o.TLS = config.TLS{CA: write("ca.pem", "ca"), Cert: write("n1.pem", "cert"), Key: write("n1.key", "node's")}
	keyOf := func(kind string, command ...string) string {
		o.Child.Command = command
		briefing, copies := brief(o, node.InstanceConfig{Group: "notes", Attach: adapter.Config{Kind: kind}})
		copies.update(slog.Default())
		path := briefing.Variables[serverenv.Key]
		if briefing.Mount != "" && path != "" && filepath.Dir(path) != briefing.Mount {
			t.Errorf("%s is not in the container", path)
		}
		key, _ := os.ReadFile(path) // there may be none
		return string(key)
	}
	expect := func(got, want string) {
		t.Helper()
		if got != want {
			t.Errorf("the server's key is %q, not %q", got, want)
		}
	}

	expect(keyOf("vllm", "app"), "")
	expect(keyOf(adapter.KindGRPC, "app"), "node's")
	expect(keyOf(adapter.KindGRPC, "docker", "run", "image"), "")
	write("notes.pem", "cert")
	for _, key := range []string{"group's", "renewed"} {
		write("notes.key", key)
		expect(keyOf(adapter.KindGRPC, "app"), key)
		expect(keyOf(adapter.KindGRPC, "docker", "run", "image"), key)
	}
}
