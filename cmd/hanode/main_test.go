// SPDX-License-Identifier: Apache-2.0

//go:build linux

package main

import (
	"bytes"
	"errors"
	"os"
	"os/signal"
	"strings"
	"syscall"
	"testing"

	"github.com/hastate/hastate/internal/hanode/config"
	"github.com/hastate/hastate/internal/hanode/console"
)

// hanode runs the program without the process around it.
func hanode(args ...string) (code int, stdout, stderr string) {
	var out, errs bytes.Buffer
	code = run(args, &out, &errs)
	return code, out.String(), errs.String()
}

func TestRun_Usage(t *testing.T) {
	for _, args := range [][]string{
		{"start"},
		{"run", "x"},
		{"run", "--nosuch"},
		{"run", "--replica=perhaps"},
		{"run", "--node-id", "n1"},
		{"gate", "--nosuch"},
		{"version", "x"},
		{"config", "x"},
		{"demo", "--fault", "nosuch"},
		{"demo", "--fault", ""},
		{"demo", "--profile", "nosuch"},
		{"demo", "--base-port", "-1"},
		{"demo", "--base-port", "65535"},
		{"demo", "--keep", "--json"},
		{"textserver", "--nosuch"},
		{"textserver", "x"},
	} {
		code, stdout, stderr := hanode(args...)
		if code != exitUsage || stdout != "" && args[0] != "textserver" {
			t.Errorf("hanode %v: exit %d, stdout %q", args, code, stdout)
		}
		lines := strings.Split(strings.TrimSpace(stderr), "\n")
		command := strings.TrimSuffix("hanode "+args[0], " start") // an unknown command has no help
		if !strings.HasPrefix(lines[0], "hanode: ") || lines[len(lines)-1] != "See '"+command+" --help'." {
			t.Errorf("hanode %v: stderr %q", args, stderr)
		}
	}
}

func TestRun_Prints(t *testing.T) {
	for _, c := range []struct {
		args []string
		want string
	}{
		{nil, "Usage:"},
		{[]string{"--help"}, "textserver"},
		{[]string{"run", "--help"}, "HANODE_<FLAG>"},
		{[]string{"version"}, "hanode v"},
		{[]string{"--version"}, "hanode v"},
		{[]string{"config"}, "bootstrap_expect: 0"},
	} {
		code, stdout, stderr := hanode(c.args...)
		hidden := c.want == "textserver"
		if code != exitOK || strings.Contains(stdout, c.want) == hidden || stderr != "" {
			t.Errorf("hanode %v: exit %d, stdout %q, stderr %q", c.args, code, stdout, stderr)
		}
	}
	if _, stdout, _ := hanode("config"); stdout != config.Sample() {
		t.Error("'hanode config' does not print the sample")
	}
}

// What is wrong with an instance is said before anything is opened, and in plain words.
func TestRun_TargetWithoutURL(t *testing.T) {
	code, stdout, stderr := hanode(
		"run",
		"--node-id",
		"n1",
		"--data-dir",
		t.TempDir(),
		"--listen",
		"127.0.0.1:0",
		"--http-listen",
		"",
		"--bootstrap-expect",
		"1",
		"--instance-kind",
		"vllm",
		"--instance-target",
		"127.0.0.1:8000",
		"--instance-address",
		"127.0.0.1:8000",
	)
	first, _, _ := strings.Cut(stderr, "\n")
	want := `hanode: instance 0: preset vllm: target "127.0.0.1:8000" is not a URL like http://127.0.0.1:8000`
	if code != exitUsage || stdout != "" || first != want {
		t.Errorf("exit %d, stdout %q, stderr %q", code, stdout, stderr)
	}
}

// Several mistakes are several lines.
func TestComplain(t *testing.T) {
	var out bytes.Buffer
	console.PrintError(&out, errors.Join(errors.New("a"), errors.New("b")))
	if out.String() != "hanode: a\nhanode: b\n" {
		t.Errorf("%q", out.String())
	}
}

func TestRun_WithoutHTTP(t *testing.T) {
	// It is up, and then finds that there is nobody to join.
	_, stdout, stderr := hanode(
		"run", "--node-id", "n1", "--data-dir", t.TempDir(), "--listen", "127.0.0.1:0", "--http-listen", "",
	)
	if !strings.Contains(stdout, ", HTTP none, ") || !strings.Contains(stderr, "no cluster to join") {
		t.Errorf("stdout %q, stderr %q", stdout, stderr)
	}
}

// onWrite calls itself with what is written.
type onWrite func(text string)

func (f onWrite) Write(p []byte) (int, error) {
	f(string(p))
	return len(p), nil
}

// A closed terminal, or somebody who wants certificates to be read again, takes no primary away
// without a word.
func TestRun_Hangup(t *testing.T) {
	// Under nohup the test inherits an ignored SIGHUP, which run respects. Notify clears that
	// state, and Stop does not restore it.
	unignore := make(chan os.Signal, 1)
	signal.Notify(unignore, syscall.SIGHUP)
	signal.Stop(unignore)
	if signal.Ignored(syscall.SIGHUP) {
		t.Fatal("SIGHUP is still ignored, so the node would never stop")
	}
	hangup := func() {
		if err := syscall.Kill(os.Getpid(), syscall.SIGHUP); err != nil {
			t.Error(err)
		}
	}
	var said strings.Builder
	stderr := onWrite(func(text string) {
		said.WriteString(text)
		if strings.Contains(text, "stopping: ") {
			hangup() // a terminal may send it twice
		}
	})
	stdout := onWrite(func(text string) {
		if strings.Contains(text, " is up: ") {
			hangup()
		}
	})
	code := run(
		[]string{
			"run", "--node-id", "n1", "--data-dir", t.TempDir(), "--listen", "127.0.0.1:0", "--http-listen", "",
			"--bootstrap-expect", "1",
		},
		stdout,
		stderr,
	)
	if code != exitOK || !strings.Contains(said.String(), "hangup") {
		t.Errorf("exit code %d, %s", code, said.String())
	}
}

// A full disk is the reason why the node ends, and why it cannot be closed.
func TestComplain_Once(t *testing.T) {
	var said bytes.Buffer
	full := errors.New("no space left on device")
	console.PrintError(&said, errors.Join(full, full, errors.New("unlock the folder")))
	if want := "hanode: no space left on device\nhanode: unlock the folder\n"; said.String() != want {
		t.Errorf("it says %q, want %q", said.String(), want)
	}
}
