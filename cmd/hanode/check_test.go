// SPDX-License-Identifier: Apache-2.0

//go:build linux

package main

import (
	"net"
	"os"
	"path/filepath"
	"reflect"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/hastate/hastate/internal/hanode/config"
)

// Flags, environment variables and the config file accept the same forms.
func TestOptions_InputForms(t *testing.T) {
	want := config.Default()
	want.Profile, want.LogStore, want.Log.Level, want.Log.Format, want.Replica = "wan", "bolt", "warn", "json", true
	want.Join, want.Listen = []string{"a:1", "b:2"}, "127.0.0.1:9"
	want.Snapshot.LogBytes, want.Child.LogBytes, want.Child.Window, want.Child.StopTimeout, want.Child.Restart = 512e6, 8<<20, 7*24*time.Hour, 0, "never"
	want.Instances = []config.Instance{
		{Kind: "llamacpp", Target: "http://127.0.0.1:8080", Demote: []string{"/bin/sh", "-c", "echo a, b"}},
	}
	const file = `
profile: WAN
log_store: Bolt
log: {level: WARNING, format: JSON}
replica: "yes"
join: a:1/, b:2
listen: 127.0.0.1:9/
snapshot: {log_bytes: 512MB}
child: {log_bytes: 8MiB, window: 7d, stop_timeout: 0, restart: Never}
instances: [{kind: llama.cpp, target: "http://127.0.0.1:8080/v1/", demote: "echo a, b"}]
`
	env, args := map[string]string{}, []string(nil)
	for name, value := range map[string]string{
		"profile":            "WAN",
		"log-store":          "Bolt",
		"log-level":          "WARNING",
		"log-format":         "JSON",
		"replica":            "yes",
		"join":               "a:1/ b:2",
		"listen":             "127.0.0.1:9/",
		"snapshot-log-bytes": "512MB",
		"child-log-bytes":    "8MiB",
		"child-window":       "7d",
		"child-stop-timeout": "0",
		"child-restart":      "Never",
		"instance-kind":      "llama.cpp",
		"instance-target":    "http://127.0.0.1:8080/v1/",
		"instance-demote":    `["/bin/sh", "-c", "echo a, b"]`,
	} {
		env[config.EnvName(name)], args = value, append(args, "--"+name+"="+value)
	}
	for source, get := range map[string]func() (config.Options, error){
		"file":        func() (config.Options, error) { return load(t, file, nil) },
		"environment": func() (config.Options, error) { return load(t, "", env) },
		"flags":       func() (config.Options, error) { return load(t, "", nil, args...) },
	} {
		if got, err := get(); err != nil || !reflect.DeepEqual(got.Normalized(), want) {
			t.Errorf("%s: %v\ngot  %+v\nwant %+v", source, err, got.Normalized(), want)
		}
	}
}

func TestConfigCheck(t *testing.T) {
	taken, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer taken.Close()
	dir, key := t.TempDir(), writeConfig(t, []byte("\ufeffsecret\r\n"))
	base := []string{
		"config",
		"check",
		"--node-id=n1",
		"--data-dir",
		filepath.Join(dir, "data"),
		"--listen",
		taken.Addr().String(),
		"--bootstrap-expect=1",
		"--instance-kind=http",
		"--instance-target=http://127.0.0.1:1/health",
		"--instance-api-key-file",
		key,
		"--child-log",
		filepath.Join(dir, "server.log"),
	}
	for _, test := range []struct {
		args []string
		want string
	}{
		{[]string{"--instance-demote=true"}, ""},
		{[]string{"--", "sleep", "100"}, ""},
		{[]string{"--", "no-such-server"}, "no-such-server"},
		{[]string{"--child-log", filepath.Join(dir, "missing", "log"), "--", "sleep", "100"}, "is not writable"},
		{[]string{"--instance-demote=/no/such/hook"}, "/no/such/hook"},
		{[]string{"--instance-demote=systemctl restart vllm"}, "is not split at spaces"},
		{[]string{"--instance-demote=true", "--instance-api-key-file=/no/such/key"}, "/no/such/key"},
		{[]string{"--instance-demote=true", "--advertise=0.0.0.0:7001"}, "is unspecified"},
		{[]string{"--instance-demote=true", "--nice=20"}, "nice 20"},
		{[]string{"--instance-demote=true", "--gate-listen", taken.Addr().String()}, "use the same port"},
		{
			[]string{"--instance-demote=true", "--gate-listen=127.0.0.1:7101", "--http-listen=:7101"},
			"use the same port",
		},
		{[]string{"--instance-demote=true", "--gate-listen=127.0.0.2:7101"}, ""},
		{[]string{"--instance-demote=true", "--snapshot-interval=1ms"}, "snapshot interval is 1ms"},
		{[]string{"--instance-demote=true", "--data-dir=~/data"}, "write the full path"},
	} {
		code, stdout, stderr := hanode(append(base, test.args...)...)
		if test.want == "" && (code != exitOK || stdout != "configuration is valid\n" || stderr != "") ||
			test.want != "" && (code != exitUsage || stdout != "" || !strings.Contains(stderr, test.want)) {
			t.Errorf("%q: exit %d, stdout %q, stderr %q, want %q", test.args, code, stdout, stderr, test.want)
		}
	}
	t.Setenv("OTEL_TRACES_EXPORTER", "zipkin")
	code, _, stderr := hanode(append(base, "--instance-demote=true")...)
	if code != exitUsage || !strings.Contains(stderr, "OTEL_TRACES_EXPORTER") {
		t.Errorf("unknown trace exporter: exit %d, %s", code, stderr)
	}
	if made, err := os.ReadDir(dir); err != nil || len(made) > 0 {
		t.Errorf("the check created %v (%v)", made, err)
	}
}

// Root checks a configuration before it installs it. A lock that it created would keep the
// service's user out.
func TestConfigCheck_CreatesNoLockOfASpareGPU(t *testing.T) {
	gpu := "check-" + strconv.Itoa(os.Getpid())
	code, _, stderr := hanode(
		"config",
		"check",
		"--node-id=n1",
		"--data-dir",
		t.TempDir(),
		"--bootstrap-expect=1",
		"--gate-listen=127.0.0.1:1",
		"--instance-kind=vllm",
		"--instance-target=http://127.0.0.1:2",
		"--child-spare-gpus",
		gpu,
		"--",
		"true",
	)
	if err := os.Remove("/dev/shm/hastate-spare-gpu-" + gpu); code != exitOK || err == nil {
		t.Errorf("exit %d, and a lock was created: %v: %s", code, err == nil, stderr)
	}
}
