// SPDX-License-Identifier: Apache-2.0

//go:build linux

package config

import (
	"io"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/spf13/pflag"
	"go.yaml.in/yaml/v3"

	"github.com/hastate/hastate/internal/base/input"
	"github.com/hastate/hastate/internal/engine/adapter"
)

// writeConfig writes a configuration file.
func writeConfig(t *testing.T, content []byte) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "hanode.yaml")
	if err := os.WriteFile(path, content, 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

// load is what `hanode run` makes of a file, an environment and flags.
func load(t *testing.T, file string, env map[string]string, args ...string) (Options, error) {
	t.Helper()
	path := ""
	if file != "" {
		path = writeConfig(t, []byte(file))
	}
	bound, in := Default(), Instance{}
	fs := pflag.NewFlagSet("run", pflag.ContinueOnError)
	BindFlags(fs, &bound, &in)
	if err := fs.Parse(args); err != nil {
		t.Fatal(err)
	}
	return Load(path, func(name string) (string, bool) {
		v, ok := env[name]
		return v, ok
	}, fs)
}

// Each source wins over the ones before, key by key.
func TestLoadOptions_Precedence(t *testing.T) {
	const file = "node_id: file\nprofile: fast\nlisten: 127.0.0.1:1\nsnapshot: {threshold: 5}\njoin: [a:1, b:2]\n"
	env := map[string]string{
		"HANODE_PROFILE":           "wan",
		"HANODE_LISTEN":            "127.0.0.1:2",
		"HANODE_SNAPSHOT_INTERVAL": "7s",
		"HANODE_JOIN":              "c:3, d:4,",
	}
	o, err := load(t, file, env, "--listen", "127.0.0.1:3", "--replica")
	if err != nil {
		t.Fatal(err)
	}
	want := Default()
	want.NodeID, want.Profile, want.Listen, want.Replica = "file", "wan", "127.0.0.1:3", true
	want.Snapshot.Threshold, want.Snapshot.Interval = 5, 7*time.Second
	want.Join = []string{"c:3", "d:4"}
	if !reflect.DeepEqual(o, want) {
		t.Errorf("got  %+v\nwant %+v", o, want)
	}
	// A flag given with the default's value wins too.
	if o, err := load(t, "profile: wan\n", nil, "--profile", "lan"); err != nil || o.Profile != "lan" {
		t.Errorf("%q, %v", o.Profile, err)
	}
	// Empty is a value.
	if o, err := load(t, "join: [a:1]\n", map[string]string{"HANODE_HTTP_LISTEN": ""}, "--join", ""); err != nil ||
		o.HTTPListen != "" ||
		len(o.Join) != 0 {
		t.Errorf("%+v, %v", o, err)
	}
	if o, err := load(t, "", nil); err != nil || !reflect.DeepEqual(o, Default()) {
		t.Errorf("%+v, %v", o, err)
	}
}

func TestLoadOptions_OneInstance(t *testing.T) {
	const file = "instances: [{group: chat, kind: http, target: 'http://h/health', address: 'a:1', interval: " +
		"3s, tags: {zone: x}}]\n"
	env := map[string]string{"HANODE_PRIORITY": "4", "HANODE_INSTANCE_PROMOTE": "/bin/a, b"}
	o, err := load(t, file, env, "--instance-address", "b:2", "--no-failover")
	if err != nil {
		t.Fatal(err)
	}
	want := []Instance{{
		Group: "chat", Kind: "http", Target: "http://h/health", Address: "b:2", Interval: 3 * time.Second,
		Promote: []string{"/bin/a", "b"}, Tags: Tags{NoFailover: true, Priority: 4, Zone: "x"},
	}}
	if !reflect.DeepEqual(o.Instances, want) {
		t.Errorf("got %+v", o.Instances)
	}
	// By flags alone.
	o, err = load(t, "", nil, "--instance-kind", "grpc", "--instance-target", "t:1", "--instance-address", "a:1")
	if err != nil || len(o.Instances) != 1 || o.Instances[0].Target != "t:1" {
		t.Errorf("%+v, %v", o.Instances, err)
	}
	for _, flag := range []string{"--group=g", "--no-failover", "--zone=z", "--instance-interval=1s"} {
		if o, err := load(t, "", nil, flag); err == nil || !strings.Contains(err.Error(), "no instance") {
			t.Errorf("%s without an instance: %+v, %v", flag, o.Instances, err)
		}
	}
}

func TestLoadOptions_SeveralInstances(t *testing.T) {
	const file = "instances: [{group: a, kind: grpc, target: 't:1', address: 'a:1'}, {group: b, kind: tcp, target: " +
		"'t:2', address: 'a:2'}]\n"
	o, err := load(t, file, map[string]string{"HANODE_NODE_ID": "n1"}, "--profile", "wan")
	if err != nil || len(o.Instances) != 2 || o.Instances[1].Group != "b" || o.NodeID != "n1" || o.Profile != "wan" {
		t.Errorf("%+v, %v", o, err)
	}
	_, err = load(t, file, nil, "--zone", "x")
	if err == nil || !strings.Contains(err.Error(), "--zone: the file has several instances") {
		t.Errorf("a flag for one of several: %v", err)
	}
	_, err = load(t, file, map[string]string{"HANODE_GROUP": "x"})
	if err == nil || !strings.Contains(err.Error(), "HANODE_GROUP: the file has several instances") {
		t.Errorf("a variable for one of several: %v", err)
	}
}

// What is said of a preset's instance reaches the adapter, all of it.
func TestNodeConfig_Preset(t *testing.T) {
	o, err := load(t, "", map[string]string{"HANODE_INSTANCE_CANARY_BLIND": "true"}, "--node-id=n1", "--data-dir=d",
		"--instance-kind=vllm", "--instance-target=http://127.0.0.1:8000", "--instance-address=a:1",
		"--instance-model=m", "--instance-metrics=http://127.0.0.1:1/metrics", "--instance-ca=ca.pem",
		"--instance-server-name=gpu1", "--instance-api-key-file=key",
		"--instance-stall-decode=4s", "--instance-stall-prefill=5s", "--instance-stall-idle=6s",
		"--instance-canary-interval=-1s", "--instance-canary-failures=7")
	if err != nil {
		t.Fatal(err)
	}
	cfg, err := NodeConfig(o, io.Discard)
	if err != nil {
		t.Fatal(err)
	}
	got := cfg.Instances[0].Attach
	got.Logger = nil
	want := adapter.Config{
		Kind:       "vllm",
		Target:     "http://127.0.0.1:8000",
		Model:      "m",
		Metrics:    "http://127.0.0.1:1/metrics",
		CAFile:     "ca.pem",
		ServerName: "gpu1",
		KeyFile:    "key",
		Stall:      adapter.Stall{Decode: 4 * time.Second, Prefill: 5 * time.Second, Idle: 6 * time.Second},
		Canary:     adapter.Canary{Interval: -time.Second, Failures: 7, Blind: true},
	}
	if !reflect.DeepEqual(got, want) {
		t.Errorf("got  %+v\nwant %+v", got, want)
	}
}

// Every flag has its variable, and every error of one names it.
func TestLoadOptions_Environment(t *testing.T) {
	for name, value := range map[string]string{
		"HANODE_BOOTSTRAP_EXPECT":   "a whole number",
		"HANODE_REPLICA":            "true or false",
		"HANODE_SNAPSHOT_INTERVAL":  "a duration with a unit",
		"HANODE_SNAPSHOT_THRESHOLD": "a whole number",
		"HANODE_PRIORITY":           "a whole number",
	} {
		_, err := load(t, "", map[string]string{name: "nonsense"})
		if err == nil || !strings.Contains(err.Error(), name+`: invalid value "nonsense": expected `+value) {
			t.Errorf("%s: %v", name, err)
		}
	}
	_, err := load(t, "", map[string]string{"HANODE_REPLICA": "x", "HANODE_BOOTSTRAP_EXPECT": "y"})
	if err == nil || strings.Count(err.Error(), "HANODE_") != 2 {
		t.Errorf("two mistakes: %v", err)
	}
}

func TestReadFile_Refuses(t *testing.T) {
	for text, want := range map[string]string{
		"nodeid: x\n":                           `line 1: top level: key "nodeid" is not known (did you mean node_id?)`,
		"node_id: x\ntls: {crt: y}\n":           `line 2: tls: key "crt" is not known (valid keys: cert, key, ca)`,
		"no_such_key: x\n":                      `, child)`,
		"\"-\": true\n":                         `key "-" is not known`,
		"instances: [{tags: {zones: y}}]\n":     `instances[0].tags: key "zones" is not known`,
		"instances: [{name: y}]\n":              `instances[0]: key "name" is not known`,
		"instances: [{canary: 3}]\n":            "instances[0].canary: expected a mapping",
		"log: [a]\n":                            "log: expected a mapping",
		"log:\n\tlevel: info\n":                 "line 2 is indented with a tab",
		"child: {command: vllm serve}\n":        "child.command: expected a list",
		"snapshot: {interval: 30}\n":            "expected a duration with a unit",
		"snapshot: {threshold: -1}\n":           "out of range",
		"snapshot: {threshold: 1KiB}\n":         "expected a whole number",
		"bootstrap_expect: three\n":             "expected a whole number",
		"replica: perhaps\n":                    "expected true or false",
		"node_id: {a: b}\n":                     "node_id: expected a single value",
		"[a, b]\n":                              "top level: expected a mapping",
		"node_id: a\n---\nnode_id: b\n":         "more than one document",
		"node_id: [a\n":                         "yaml",
		"node_id: a\nnode_id: b\n":              "node_id",
		strings.Repeat("#", maxConfigBytes+100): "larger than",
	} {
		_, err := load(t, text, nil)
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%.40q: %v, want %q", text, err, want)
			continue
		}
		if strings.Contains(err.Error(), "config.") || strings.Contains(err.Error(), "\n") {
			t.Errorf("%.40q: %v", text, err)
		}
	}
	for _, text := range []string{"# nothing\n", "---\n", "node_id: a\n...\n", "{}"} {
		if _, err := load(t, text, nil); err != nil {
			t.Errorf("%q: %v", text, err)
		}
	}
}

// The decoder takes any text without a panic, and what it takes it takes again
// when it is written out.
func FuzzDecodeYAML(f *testing.F) {
	f.Add([]byte(Sample()))
	f.Add([]byte("instances: [{group: a, tags: {priority: -5}, promote: [x, y]}]"))
	f.Add([]byte("join: [a, b]\nsnapshot: {interval: 1h}"))
	f.Add([]byte("a: &a [*a]"))
	f.Add([]byte("listen: !!binary aGk="))
	f.Add([]byte("---\n---\n"))
	f.Fuzz(func(t *testing.T, data []byte) {
		o := Default()
		if err := input.DecodeYAML(data, &o); err != nil {
			if strings.Contains(err.Error(), "config.") {
				t.Errorf("the error is not for people: %v", err)
			}
			return
		}
		written, err := yaml.Marshal(o)
		if err != nil {
			t.Fatal(err)
		}
		var again Options
		if err := input.DecodeYAML(written, &again); err != nil {
			t.Fatalf("%v:\n%s", err, written)
		}
		rewritten, err := yaml.Marshal(again)
		if err != nil {
			t.Fatal(err)
		}
		if string(rewritten) != string(written) {
			t.Errorf("written\n%s\nread and written again\n%s", written, rewritten)
		}
	})
}

func TestAddressOf(t *testing.T) {
	for target, want := range map[string]string{
		"http://127.0.0.1:8000/health": "127.0.0.1:8000",
		"https://model:8443":           "model:8443",
		"127.0.0.1:8000":               "127.0.0.1:8000",
		"model:8000":                   "model:8000",
		"http://model":                 "",
		"":                             "",
	} {
		if got := AddressOf(target); got != want {
			t.Errorf("%q: %q, want %q", target, got, want)
		}
	}
}
