// SPDX-License-Identifier: Apache-2.0

//go:build process

package process

import (
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/hastate/hastate/election"
	"github.com/hastate/hastate/internal/base/proc"
	"github.com/hastate/hastate/internal/hanode/demo"
)

// scene is one run of the demo: where it keeps its things and how its processes
// are known.
type scene struct {
	t   *testing.T
	dir string
	env string
}

func newScene(t *testing.T) *scene {
	t.Helper()
	dir := t.TempDir()
	s := &scene{t: t, dir: dir, env: "HASTATE_DEMO_TEST=" + dir}
	t.Cleanup(s.clean)
	return s
}

// clean fails the test if the demo has left something behind.
func (s *scene) clean() {
	if left := marked(s.env); len(left) > 0 {
		s.t.Errorf("processes were left running:\n%s", strings.Join(left, "\n"))
	}
	entries, err := os.ReadDir(s.dir)
	if err != nil {
		s.t.Error(err)
	}
	for _, e := range entries {
		s.t.Errorf("%s was left in the scratch folder", e.Name())
	}
}

func (s *scene) start(args ...string) *proc.Process {
	s.t.Helper()
	return start(s.t, proc.Spec{
		Name: "demo",
		Path: hanodePath,
		Args: append([]string{"demo", "--dir", s.dir}, args...),
		Env:  []string{s.env},
	})
}

func TestDemo(t *testing.T) {
	t.Parallel()
	for _, fault := range demo.Faults() {
		t.Run(fault, func(t *testing.T) {
			s := newScene(t)
			args := []string{"demo", "--dir", s.dir, "--json"}
			if fault != "kill-each-host" { // the default
				args = append(args, "--fault", fault)
			}
			if fault == "kill-leader" { // the lease must outlast the election, also on a machine that is busy
				args = append(args, "--profile", election.Wan.Name)
			}
			r := runProgram(t, []string{s.env, "HANODE_CONFIG=/of/another/node"}, hanodePath, args...)
			if r.code != 0 || r.stderr != "" {
				t.Fatalf("%v", r)
			}
			var got demo.Result
			dec := json.NewDecoder(strings.NewReader(r.stdout))
			dec.DisallowUnknownFields()
			if err := dec.Decode(&got); err != nil || dec.More() {
				t.Fatalf("%v: %v", err, r)
			}
			t.Log(strings.TrimSpace(r.stdout))
			if got.Fault != fault ||
				got.Lost != 0 ||
				got.Repeated != 0 ||
				got.EpochBefore == 0 ||
				got.ClientGapMillis <= 0 ||
				got.DetectedMillis < 0 ||
				got.GrantedMillis < got.DetectedMillis ||
				got.ServingMillis < got.GrantedMillis {
				t.Errorf("%+v", got)
			}
			if moves := fault != "kill-leader"; moves != (got.EpochAfter > got.EpochBefore) {
				t.Errorf("epoch %d, then %d", got.EpochBefore, got.EpochAfter)
			}
			if fault == "kill-each-host" && got.EpochAfter < got.EpochBefore+2 {
				t.Errorf("two primaries were killed, but the epoch went from %d to %d", got.EpochBefore, got.EpochAfter)
			}
			for _, field := range []string{
				"fault", "detected_ms", "granted_ms", "serving_ms", "client_gap_ms", "lost", "repeated",
				"epoch_before", "epoch_after",
			} {
				if !strings.Contains(r.stdout, strconv.Quote(field)) {
					t.Errorf("there is no %s", field)
				}
			}
		})
	}
}

// TestDemo_SlowRestarts makes the restarts take longer than the whole stream would.
func TestDemo_SlowRestarts(t *testing.T) {
	t.Parallel()
	s := newScene(t)
	slow := filepath.Join(t.TempDir(), "hanode")
	// The fifth argument is the data directory, which exists at a restart.
	script := fmt.Sprintf("#!/bin/sh\n[ ! -d \"$5\" ] || sleep 5\nexec %q \"$@\"\n", hanodePath)
	if err := os.WriteFile(slow, []byte(script), 0o700); err != nil {
		t.Fatal(err)
	}
	r := runProgram(t, []string{s.env}, hanodePath, "demo", "--dir", s.dir, "--hanode", slow)
	afterKills := r.stdout[strings.LastIndex(r.stdout, "SIGKILL")+1:]
	if r.code != 0 || !strings.Contains(afterKills, " > ") || !strings.Contains(afterKills, "Next: ") {
		t.Errorf("%v", r)
	}
}

// TestDemo_Interrupted ends the demo at several points of its way.
func TestDemo_Interrupted(t *testing.T) {
	for name, text := range map[string]string{"at its start": "starting", "in mid-stream": "streaming"} {
		t.Run(name, func(t *testing.T) {
			s := newScene(t)
			p := s.start("--fault", "kill-host")
			logs(t, p.Tail, text)
			send(t, p, syscall.SIGINT)
			code := ended(t, p)
			if code != exitFailed ||
				!strings.Contains(p.Tail(), "interrupted") ||
				strings.Contains(p.Tail(), "context") {
				t.Errorf("exit code %d:\n%s", code, p.Tail())
			}
		})
	}
	t.Run("killed", func(t *testing.T) {
		s := newScene(t)
		p := s.start()
		logs(t, p.Tail, "streaming")
		if len(marked(s.env)) < 7 {
			t.Errorf("running: %v", marked(s.env))
		}
		kill(t, p)
		// Nobody is left who could remove the folder, but no process outlives it.
		eventually(t, "the end of all", func() error {
			if left := marked(s.env); len(left) > 0 {
				return fmt.Errorf("%v", left)
			}
			return nil
		})
		if err := errors.Join(os.RemoveAll(s.dir), os.Mkdir(s.dir, 0o700)); err != nil {
			t.Fatal(err)
		}
	})
}

func TestDemo_Refuses(t *testing.T) {
	taken, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = taken.Close() }()
	port := taken.Addr().(*net.TCPAddr).Port
	for name, test := range map[string]struct {
		args  []string
		texts []string
	}{
		"port in use": {
			[]string{"--base-port", strconv.Itoa(min(port, demo.MaxBasePort))},
			[]string{"is not available", "choose another --base-port"},
		},
		"no model server": {
			[]string{"--textserver", "/no/such/server"},
			[]string{"/no/such/server", "check that the binary exists"},
		},
		"no hanode": {
			[]string{"--hanode", "/no/such/hanode"},
			[]string{"/no/such/hanode", "check that the binary exists"},
		},
		"no scratch place": {[]string{"--dir", "/no/such/folder"}, []string{"/no/such/folder", "temporary directory"}},
	} {
		t.Run(name, func(t *testing.T) {
			s := newScene(t)
			args := append([]string{"demo", "--dir", s.dir, "--json"}, test.args...)
			r := runProgram(t, []string{s.env}, hanodePath, args...)
			last := r.stderr[strings.LastIndex(strings.TrimSuffix(r.stderr, "\n"), "\n")+1:]
			if r.code != exitFailed || r.stdout != "" || !strings.HasPrefix(last, "hanode: ") {
				t.Errorf("%v", r)
			}
			for _, text := range test.texts {
				if !strings.Contains(last, text) {
					t.Errorf("%q is not in it: %s", text, last)
				}
			}
		})
	}
	t.Run("a program that ends", func(t *testing.T) {
		s := newScene(t)
		r := runProgram(t, []string{s.env}, hanodePath, "demo", "--dir", s.dir, "--hanode", "/bin/true")
		if r.code != exitFailed || !strings.Contains(r.stderr, "exited unexpectedly with code 0") {
			t.Errorf("%v", r)
		}
	})
}

// TestDemo_Keep runs what the demo says that one may try.
func TestDemo_Keep(t *testing.T) {
	s := newScene(t)
	p := s.start("--keep")
	logs(t, p.Tail, "Ctrl-C stops it")
	logs(t, p.Tail, "switchover\n")
	_, hints, _ := strings.Cut(p.Tail(), "Ctrl-C stops it")
	var commands []string
	for line := range strings.Lines(hints) {
		if strings.HasPrefix(line, "  ") {
			commands = append(commands, strings.TrimSpace(line))
		}
	}
	if len(commands) < 4 || !strings.Contains(hints, filepath.Dir(hanodePath)) {
		t.Fatalf("the hints are:\n%s", hints)
	}
	// As in one shell: the first line sets what the others need.
	shell := exec.CommandContext(t.Context(), "/bin/sh", "-e", "-c", strings.Join(commands, "\n"))
	shell.WaitDelay = time.Second
	if out, err := shell.CombinedOutput(); err != nil {
		t.Errorf("%v:\n%s", err, out)
	}
	_, url, _ := strings.Cut(p.Tail(), "Dashboard: ")
	url, _, _ = strings.Cut(url, "\n")
	page, token, _ := strings.Cut(url, "#")
	eventually(t, "the dashboard", func() error {
		req, err := http.NewRequestWithContext(t.Context(), http.MethodGet, page+"panels/status", nil)
		if err != nil {
			return err
		}
		req.Header.Set("Authorization", "Bearer "+token)
		resp, err := http.DefaultClient.Do(req)
		if err != nil {
			return err
		}
		defer resp.Body.Close()
		if text := readAll(resp.Body); !strings.Contains(text, "Group default") {
			return errors.New(text)
		}
		return nil
	})
	send(t, p, syscall.SIGINT)
	if code := ended(t, p); code != 0 {
		t.Errorf("exit code %d:\n%s", code, p.Tail())
	}
}
