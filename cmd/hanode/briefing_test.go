// SPDX-License-Identifier: Apache-2.0

//go:build linux

package main

import (
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/hastate/hastate/internal/engine/adapter"
	"github.com/hastate/hastate/internal/hanode/config"
	"github.com/hastate/hastate/internal/security/auth"
	"github.com/hastate/hastate/internal/security/pki"
	"github.com/hastate/hastate/internal/state/serverenv"
	"github.com/hastate/hastate/node"
)

func TestBrief_AServerNeverGetsTheNodesKey(t *testing.T) {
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
		briefing, copies, err := brief(o, node.InstanceConfig{Group: "notes", Attach: adapter.Config{Kind: kind}})
		if err != nil {
			return err.Error()
		}
		copies.update(slog.Default())
		path := briefing.Variables[serverenv.Key]
		if briefing.Mount != "" && path != "" && filepath.Dir(path) != briefing.Mount {
			t.Errorf("%s is not in the container", path)
		}
		if policy := confinementOf(o); policy != nil && policy.Hides(path) {
			t.Errorf("%s is hidden from the server", path)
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
	if got := keyOf(
		adapter.KindGRPC,
		"app",
	); !strings.Contains(
		got,
		"'hactl cert issue notes --role app --group notes'",
	) {
		t.Errorf("without a certificate: %s", got)
	}
	expect(keyOf(adapter.KindGRPC, "env", serverenv.Cert+"=", "app"), "")
	expect(keyOf(adapter.KindGRPC, "docker", "run", "image"), "")
	write("notes.pem", "cert")
	for _, key := range []string{"group's", "renewed"} {
		write("notes.key", key)
		o.Child.Hide = nil
		expect(keyOf(adapter.KindGRPC, "app"), key)
		expect(keyOf(adapter.KindGRPC, "docker", "run", "image"), key)
		o.Child.Hide = []string{dir}
		expect(keyOf(adapter.KindGRPC, "app"), key)
	}

	o.Child.Hide = nil
	t.Setenv(serverenv.Cert, write("own.pem", "cert"))
	t.Setenv(serverenv.Key, write("own.key", "its own"))
	expect(keyOf(adapter.KindGRPC, "app"), "its own")
}

func TestBrief_RefusesANodeThatIsNamedLikeItsGroup(t *testing.T) {
	dir := t.TempDir()
	if _, err := pki.Init(dir, 24*time.Hour); err != nil {
		t.Fatal(err)
	}
	request := pki.Request{Name: "notes", Role: auth.Node, Hosts: []string{"127.0.0.1"}, ValidFor: time.Hour}
	if _, err := pki.Issue(dir, request); err != nil {
		t.Fatal(err)
	}
	o := config.Options{TLS: config.TLS{Cert: dir + "/notes.pem", Key: dir + "/notes.key"}}
	o.Child.Command = []string{"app"}
	_, _, err := brief(o, node.InstanceConfig{Group: "notes", Attach: adapter.Config{Kind: adapter.KindGRPC}})
	if err == nil || !strings.Contains(err.Error(), "is a node's certificate") {
		t.Errorf("got %v", err)
	}
}
