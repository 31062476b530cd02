// SPDX-License-Identifier: Apache-2.0

//go:build process

package process

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/hastate/hastate/internal/base/proc"
)

// TestUp_RefusesAnOpenPort is not parallel, because the first server of every fleet has the same port.
func TestUp_RefusesAnOpenPort(t *testing.T) {
	dir := t.TempDir()
	script := filepath.Join(dir, "run.sh")
	files := map[string]string{
		script: "exec " + enginePath + " -models chat -http :$1 -control localhost:0",
		filepath.Join(dir, "fleet.yaml"): fmt.Sprintf(
			"hosts: [%s]\nmodels: {chat: {preset: vllm, verbatim: true, command: 'sh %s {port}'}}",
			newAddresses()[0], script),
	}
	for path, text := range files {
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	env := []string{"XDG_CONFIG_HOME=" + t.TempDir()}
	r := runProgram(t, env, hactlPath, "up", "--dir", dir, "--listen", addresses(t, 1)[0])
	if r.code != 1 || !strings.Contains(r.stderr, `add "allow_exposed: true"`) || strings.Contains(r.stdout, "Ready") {
		t.Errorf("%v", r)
	}
}

func TestUp_KeepsItsData(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	keepFleetLogs(t, dir)
	f := &upFleet{dir: dir, env: []string{"XDG_CONFIG_HOME=" + t.TempDir()}}
	upArgs := []string{"up", "--dir", dir, "--listen", addresses(t, 1)[0]}
	describe := func(hosts []string, model, version string) {
		t.Helper()
		const format = "hosts: [%s]\nmodels: {%s: {preset: vllm, verbatim: true, allow_exposed: true, version: '%s',\n" +
			"  command: '%s -models %[2]s -http localhost:{port} -control localhost:0'}}"
		text := fmt.Sprintf(format, strings.Join(hosts, ", "), model, version, enginePath)
		if err := os.WriteFile(filepath.Join(dir, "fleet.yaml"), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	up := func(flags ...string) {
		t.Helper()
		f.up = start(t, proc.Spec{Name: "hactl up", Path: hactlPath, Args: append(upArgs, flags...), Env: f.env})
		f.awaitReady(t)
	}
	stop := func() {
		t.Helper()
		if err := f.up.Stop(patience); err != nil {
			t.Fatal(err)
		}
	}
	hactl := func(code int, args ...string) result {
		t.Helper()
		r := runProgram(t, f.env, hactlPath, args...)
		if r.code != code {
			t.Fatalf("want exit code %d: %v", code, r)
		}
		return r
	}

	// The session is only in the log when the fleet is killed.
	describe(newAddresses()[:1], "old", "m:1")
	up()
	hactl(0, "session", "put", "a", "first", "--group", "app")
	if r := hactl(1, append(upArgs, "--fresh")...); !strings.Contains(r.stderr, "another 'hactl up' is running") {
		t.Errorf("a second run: %v", r)
	}
	kill(t, f.up)

	// No host and no model stays.
	hosts := newAddresses()
	describe(hosts, "chat", "m:1")
	up()
	if r := hactl(0, "group", "list"); strings.Contains(r.stdout, "old") {
		t.Errorf("the removed model has a group: %v", r)
	}
	hactl(0, "session", "put", "b", "second", "--group", "app")
	hactl(0, "model", "register", "m:1", "--digest", "sha256:"+strings.Repeat("1", 64))
	hactl(0, "group", "set", "chat", "--model", "m:1")
	stop()

	// The same nodes start on their own data, with another version than the group required.
	describe(hosts, "chat", "m:2")
	up()
	if strings.Contains(f.up.Tail(), "new cluster") {
		t.Errorf("the same nodes form a new cluster:\n%s", f.up.Tail())
	}
	f.await(t, "a primary", func() error {
		if r := runProgram(t, f.env, hactlPath, "primary", "chat"); r.code != 0 {
			return fmt.Errorf("%v", r)
		}
		return nil
	})
	for id, want := range map[string]string{"a": "first", "b": "second"} {
		if r := hactl(0, "session", "get", id, "--group", "app", "--value"); r.stdout != want {
			t.Errorf("%v", r)
		}
	}
	stop()

	describe(hosts[:1], "chat", "m:2")
	up("--fresh")
	hactl(1, "session", "get", "a", "--group", "app")
	stop()
}

// TestUp_ConfinesItsServers is not parallel, because the first server of every fleet has the same port.
func TestUp_ConfinesItsServers(t *testing.T) {
	dir := t.TempDir()
	keepFleetLogs(t, dir)
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	// The server's program and its output are in the fleet's directory too.
	const script = `cd $(dirname $0)
		find -L . -type f -size +0 -exec sh -c 'head -c 1 "$0" >/dev/null && echo "$0"' {} \; >out/readable
		exec $2 -models chat -http localhost:$1 -control localhost:0`
	const fleet = "hosts: [%s]\nmodels: {chat: {preset: vllm, verbatim: true, command: 'sh %s/run.sh {port} %s',\n" +
		"  env: {TOKEN: {file: token}}}}"
	must(os.Mkdir(dir+"/out", 0o700))
	must(os.WriteFile(dir+"/token", []byte("secret"), 0o600))
	must(os.WriteFile(dir+"/run.sh", []byte(script), 0o600))
	must(os.WriteFile(dir+"/fleet.yaml", fmt.Appendf(nil, fleet, newAddresses()[0], dir, enginePath), 0o600))

	f := &upFleet{dir: dir, env: []string{"XDG_CONFIG_HOME=" + t.TempDir()}}
	args := []string{"up", "--dir", dir, "--listen", addresses(t, 1)[0]}
	f.up = start(t, proc.Spec{Name: "hactl up", Path: hactlPath, Args: args, Env: f.env})
	f.awaitReady(t)

	readable, err := os.ReadFile(dir + "/out/readable")
	must(err)
	public := []string{"./run.sh", "./.gitignore", "./prometheus-targets.yaml", "./out/readable"}
	for name := range strings.FieldsSeq(string(readable)) {
		if filepath.Ext(name) != ".pem" && !slices.Contains(public, name) {
			t.Errorf("the server can read %s", name)
		}
	}
	if !strings.Contains(string(readable), "./run.sh") {
		t.Errorf("the server cannot read its program, but only:\n%s", readable)
	}

	issue := runProgram(t, f.env, hactlPath, "cert", "issue", "ann", "--role", "admin", "--dir", dir)
	if _, err := os.Stat(dir + "/ann.key"); err == nil || !strings.Contains(issue.stderr, "could read the new key") {
		t.Errorf("an admin's key is issued where the server can read it: %v", issue)
	}
}
