// SPDX-License-Identifier: Apache-2.0

//go:build linux

package main

import (
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/hastate/hastate/instance"
	"github.com/hastate/hastate/instance/preset"
	"github.com/hastate/hastate/internal/cluster/provision"
)

func provisioned(t *testing.T, s provision.Settings, hosts ...string) *provision.Plan {
	t.Helper()
	plan, err := provision.NewPlan(provision.Request{Settings: s, AllowExposed: true, Dir: t.TempDir(), Hosts: hosts, Witnesses: []string{"127.0.0.3"}})
	if err == nil {
		err = plan.Write()
	}
	if err != nil {
		t.Fatal(err)
	}
	return plan
}

func TestInitConfig_IsValid(t *testing.T) {
	command := []string{"true", "--port=9000", "null", "010", "no", "", "--", "a, b", `{"k": "#\n"}`, "two\nlines", "é\t*x", "2026-01-01"}
	for i, name := range slices.DeleteFunc(preset.Names(), func(name string) bool { return !instance.IsInferencePreset(name) }) {
		s := provision.Settings{Preset: name, Command: command, BackupTo: t.TempDir(), VIP: []string{"", "192.0.2.100/24"}[i%2]}
		plan := provisioned(t, s, "GPU1.test", "[::1]")
		for _, h := range plan.Hosts {
			file, o := plan.Path(h.ID, provision.ConfigFile), options{}
			if code, _, stderr := hanode("config", "check", "-c", file); code != exitOK || stderr != "" {
				t.Errorf("%s on %s: %s", name, h.ID, stderr)
			}
			if err := readFile(file, &o); err != nil || !h.Witness && (!slices.Equal(o.Child.Command, command) || o.Instances[0].Target != "http://127.0.0.1:9000") {
				t.Errorf("%s on %s: %q, %+v, %v", name, h.ID, o.Child.Command, o.Instances, err)
			}
		}
	}
}

func TestInstall_Refused(t *testing.T) {
	dir := func(command ...string) string {
		return provisioned(t, provision.Settings{Preset: "vllm", Command: command}, "127.0.0.2").Path("127.0.0.2")
	}
	for want, dir := range map[string]string{
		"has the CA key":       filepath.Dir(dir()),
		"hanode.yaml: no such": t.TempDir(),
		"no-such-server":       dir("no-such-server"),
		"hides /home/me/model": dir("true", "--model=/home/me/model"),
		"./model is relative":  dir("true", "--model=./model"),
		"~/model is relative":  dir("true", "--model", "~/model"),
		"bin/vllm is relative": dir("venv/bin/vllm", "serve", "org/model"),
	} {
		if _, err := planInstall(t.Context(), dir, io.Discard); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
}

func TestInstall_Conflicts(t *testing.T) {
	packaged, err := os.ReadFile("../../deploy/packages/hanode.yaml")
	if err != nil {
		t.Fatal(err)
	}
	path := filepath.Join(t.TempDir(), provision.ConfigFile)
	in := hostInstallation{files: map[string][]byte{path: []byte("node_id: a")}}
	for old, conflict := range map[string]bool{string(packaged): false, "node_id: a": false, "node_id: b": true, "join: [a:1]": true, "[": true} {
		if err := os.WriteFile(path, []byte(old), 0o600); err != nil {
			t.Fatal(err)
		}
		if err := in.checkConflicts(); (err != nil) != conflict {
			t.Errorf("over %q: %v", old, err)
		}
	}
}

func TestInstall_GeneratedFiles(t *testing.T) {
	in := installation{files: map[string][]byte{}, options: options{DataDir: "/var/lib/hanode"}}
	if err := in.addDropIns(io.Discard); err != nil || len(in.files) > 0 && !isFile(filepath.Join(hostUnit.dropInDir(), "install.conf")) {
		t.Errorf("a witness without backups got %q, %v", in.files, err)
	}
	const empty = "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855"
	if got := string(manifest("1  /old key\n2  /a\n", map[string][]byte{"/a": {}, "/removed": nil})); got != "1  /old key\n"+empty+"  /a\n" {
		t.Errorf("manifest %q", got)
	}
}

func TestWritablePaths(t *testing.T) {
	o := options{DataDir: "/var/lib/hanode", Child: childOptions{Log: "/no-such-dir/server.log", Command: []string{
		"env", "HF_HOME=/srv/hf/", "server", "--log-file", "/var/server.log", "--log-file=/dev/null", "--download-dir", "/tmpfs",
	}}}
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
		err := checkAccess(t.Context(), options{Child: childOptions{Command: []string{program, "--model", "/no/such.gguf"}}}, &warnings)
		if (err != nil) != refused || strings.Contains(warnings.String(), "/no/such.gguf does not exist") == refused {
			t.Errorf("%s: %v, warnings %q", name, err, warnings.String())
		}
	}
}

func TestCheckTarget(t *testing.T) {
	with := func(command string) options {
		return options{Instances: []instanceOptions{{Target: "http://127.0.0.1:1"}}, Child: childOptions{Command: strings.Fields(command)}}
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
		err := checkTarget(with(test.command), with(test.installed), &said)
		if (err != nil) != test.refused || !strings.Contains(said.String(), test.warning) || test.warning == "" && said.Len() > 0 {
			t.Errorf("%+v: %v, %q", test, err, said.String())
		}
	}
}
