// SPDX-License-Identifier: Apache-2.0

//go:build linux

package install

import (
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/hastate/hastate/internal/base/fsutil"
	"github.com/hastate/hastate/internal/engine/adapter"
	"github.com/hastate/hastate/internal/fleet/provision"
	"github.com/hastate/hastate/internal/hanode/config"
)

func TestInstall_Conflicts(t *testing.T) {
	packaged, err := os.ReadFile("../../../deploy/packages/hanode.yaml")
	if err != nil {
		t.Fatal(err)
	}
	path := filepath.Join(t.TempDir(), provision.ConfigFile)
	in := Plan{files: map[string][]byte{path: []byte("node_id: a")}}
	for old, conflict := range map[string]bool{
		string(packaged): false,
		"node_id: a":     false,
		"node_id: b":     true,
		"join: [a:1]":    true,
		"[":              true,
	} {
		if err := os.WriteFile(path, []byte(old), 0o600); err != nil {
			t.Fatal(err)
		}
		if err := in.checkConflicts(); (err != nil) != conflict {
			t.Errorf("over %q: %v", old, err)
		}
	}
}

func TestInstall_GeneratedFiles(t *testing.T) {
	in := installation{files: map[string][]byte{}, options: config.Options{DataDir: "/var/lib/hanode"}}
	err := in.addDropIns(io.Discard)
	if err != nil || len(in.files) > 0 && !fsutil.IsFile(filepath.Join(HostUnit.dropInDir(), "install.conf")) {
		t.Errorf("a witness without backups got %q, %v", in.files, err)
	}
	const empty = "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855"
	got := string(manifest("1  /old key\n2  /a\n", map[string][]byte{"/a": {}, "/removed": nil}))
	if got != "1  /old key\n"+empty+"  /a\n" {
		t.Errorf("manifest %q", got)
	}
}

// /proc stands for a share, because every Linux host has it mounted.
func TestMountDependencies_OfWeights(t *testing.T) {
	want := []string{"Wants=proc.mount", "After=proc.mount"}
	for _, path := range []string{"/proc/models/chat", "/proc/models/{version}", "/proc/{name}/{digest}.gguf"} {
		if got := mountDependencies(nil, []string{"vllm", "serve", path}); !slices.Equal(got, want) {
			t.Errorf("%s: got %q, want %q", path, got, want)
		}
	}
}

func TestWritablePaths(t *testing.T) {
	o := config.Options{
		DataDir: "/var/lib/hanode",
		Child: config.Child{Log: "/no-such-dir/server.log", Command: []string{
			"env", "HF_HOME=/srv/hf/", "server", "--log-file", "/var/server.log", "--log-file=/dev/null",
			"--download-dir",
			"/tmpfs",
		}},
	}
	variables := map[string]string{"HF_HOME": "/overridden", "TRITON_CACHE_DIR": "/tmp/triton", "HOME": "/"}
	got := writablePaths(o, func(name string) string { return variables[name] })
	if want := []string{"/no-such-dir", "/srv/hf", "/tmpfs", "/var/server.log"}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestCheckAccess_MissingModel(t *testing.T) {
	for name, refused := range map[string]bool{"llama-server": true, "download-and-serve": false} {
		program := filepath.Join(t.TempDir(), name)
		if err := os.Symlink("/bin/sh", program); err != nil {
			t.Fatal(err)
		}
		var warnings strings.Builder
		err := CheckAccess(
			t.Context(),
			config.Options{Child: config.Child{Command: []string{program, "--model", "/no/such.gguf"}}},
			&warnings,
		)
		if (err != nil) != refused || strings.Contains(warnings.String(), "/no/such.gguf does not exist") == refused {
			t.Errorf("%s: %v, warnings %q", name, err, warnings.String())
		}
	}
}

func TestDescribeStarted(t *testing.T) {
	for detail, want := range map[string]string{
		"":                 "the model server is up",
		"no health route":  "the model server is up: no health route",
		adapter.ReasonCold: "the node is up, and starts its model server when it is needed",
	} {
		if got := describeStarted(detail); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

func TestCheckTarget(t *testing.T) {
	with := func(command string) config.Options {
		return config.Options{
			Instances: []config.Instance{{Target: "http://127.0.0.1:1"}},
			Child:     config.Child{Command: strings.Fields(command)},
		}
	}
	for _, test := range []struct {
		command, installed, warning string
		refused                     bool
	}{
		{"vllm serve --port 1", "", "", false},
		{"/opt/bin/python3 -m sglang.launch_server --port 2", "", "", true},
		{"wrapper --port 2", "wrapper --port 1", "", true},
		{"wrapper --port 2", "", "has port 2", false},
		{"", "", "nothing listens on 127.0.0.1:1", false},
	} {
		var said strings.Builder
		in := installation{options: with(test.command)}
		err := in.checkTarget(with(test.installed), &said)
		if (err != nil) != test.refused ||
			!strings.Contains(said.String(), test.warning) ||
			test.warning == "" && said.Len() > 0 {
			t.Errorf("%+v: %v, %q", test, err, said.String())
		}
	}

	stateful := installation{options: with("uvicorn app:app --port 2")}
	stateful.options.Instances[0].Kind = "grpc"
	var said strings.Builder
	if err := stateful.checkTarget(stateful.options, &said); err != nil || said.Len() > 0 {
		t.Errorf("a stateful server with a control port gets %v, %q", err, said.String())
	}
}
