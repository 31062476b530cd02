// SPDX-License-Identifier: Apache-2.0

package proc

import (
	"net"
	"strings"
	"syscall"
	"testing"
	"time"

	"go.uber.org/goleak"

	"github.com/hastate/hastate/internal/testutil/wait"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

func TestProcess_Stop(t *testing.T) {
	p, err := Start(Spec{
		Name: "sh",
		Path: "/bin/sh",
		Args: []string{"-c", `trap 'echo bye; exit 3' TERM; echo up; while :; do sleep 0.01; done`},
	})
	if err != nil {
		t.Fatal(err)
	}
	wait.Until(t, 10*time.Second, func() error {
		if !strings.Contains(p.Tail(), "up") {
			return errNotYet
		}
		return nil
	})
	if err := p.Stop(10 * time.Second); err != nil {
		t.Fatal(err)
	}
	if p.ExitCode() != 3 || !strings.Contains(p.Tail(), "bye") || p.Running() {
		t.Fatalf("code %d, tail %q", p.ExitCode(), p.Tail())
	}
	if err := p.Signal(syscall.SIGTERM); err != nil {
		t.Fatalf("signal after the end: %v", err)
	}
}

func TestProcess_KillsWhatDoesNotObey(t *testing.T) {
	p, err := Start(Spec{
		Name: "sh",
		Path: "/bin/sh",
		Args: []string{"-c", `trap '' TERM; echo up; while :; do sleep 0.01; done`},
	})
	if err != nil {
		t.Fatal(err)
	}
	wait.Until(t, 10*time.Second, func() error {
		if !strings.Contains(p.Tail(), "up") {
			return errNotYet
		}
		return nil
	})
	if err := p.Stop(50 * time.Millisecond); err == nil {
		t.Fatal("no error although it had to be killed")
	}
	if p.Running() || p.ExitCode() != -1 {
		t.Fatalf("running %v, code %d", p.Running(), p.ExitCode())
	}
}

func TestStart_MissingProgram(t *testing.T) {
	_, err := Start(Spec{Name: "ghost", Path: "/nonexistent/ghost"})
	if err == nil || !strings.Contains(err.Error(), "start ghost") {
		t.Fatalf("got %v", err)
	}
}

// What the shell of a demo has set for a node would configure all three of the demo.
func TestStart_Environment(t *testing.T) {
	t.Setenv("HANODE_PROFILE", "of the shell")
	t.Setenv("PROC_TEST", "kept")
	p, err := Start(Spec{
		Name: "sh",
		Path: "/bin/sh",
		Args: []string{"-c", `echo "$HANODE_PROFILE, $HANODE_ZONE, $PROC_TEST"`},
		Env:  []string{"HANODE_ZONE=given"},
	})
	if err != nil {
		t.Fatal(err)
	}
	if err := p.Err(); err != nil || p.Tail() != ", given, kept\n" {
		t.Errorf("%v: %q", err, p.Tail())
	}
}

func TestPorts(t *testing.T) {
	ports, err := Ports(8)
	if err != nil {
		t.Fatal(err)
	}
	seen := map[int]bool{}
	for _, p := range ports {
		if p == 0 || seen[p] {
			t.Fatalf("ports %v", ports)
		}
		seen[p] = true
	}
}

// TestPorts_OfOthers: no process is given a port that another one may yet use.
func TestPorts_OfOthers(t *testing.T) {
	const every = 2 // the tests that run beside this one need ports, too
	others := map[int]bool{}
	for first := firstPort; first < lastPort; first += every * blockSize {
		if l, err := net.Listen("unix", block{first: first}.name()); err == nil {
			defer l.Close()
			others[first] = true
		}
	}
	ports, err := Ports(15 * blockSize)
	if err != nil {
		t.Fatal(err)
	}
	for _, p := range ports {
		if first := p - p%blockSize; others[first] {
			t.Fatalf("port %d is of another process", p)
		}
	}
}

type notYet struct{}

func (notYet) Error() string { return "not yet" }

var errNotYet = notYet{}
