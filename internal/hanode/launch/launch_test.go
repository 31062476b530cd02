// SPDX-License-Identifier: Apache-2.0

package launch

import (
	"context"
	"errors"
	"strings"
	"testing"

	"github.com/hastate/hastate/internal/base/proc"
)

func startShell(t *testing.T, ps *Processes, name, script string) *proc.Process {
	t.Helper()
	p, err := ps.Start(proc.Spec{Name: name, Path: "sh", Args: []string{"-c", script}})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = p.Kill() })
	return p
}

func TestAwait_GivesUpOnAnUnexpectedExit(t *testing.T) {
	var ps Processes
	<-startShell(t, &ps, "node n1", "exit 3").Exited()
	notYet := errors.New("not yet")
	ctx, cancel := context.WithCancel(t.Context())
	cancel()

	err := ps.Await(ctx, "a leader", func() error { return notYet })
	if err == nil || err.Error() != "node n1 exited unexpectedly with code 3" {
		t.Errorf("after an unexpected exit: %v", err)
	}

	ps.ExpectExits()
	err = ps.Await(ctx, "a leader", func() error { return notYet })
	if !errors.Is(err, context.Canceled) || !errors.Is(err, notYet) {
		t.Errorf("after an expected exit: %v", err)
	}
}

func TestStart_ReplacesOnlyAProcessThatHasExited(t *testing.T) {
	var ps Processes
	<-startShell(t, &ps, "a", "true").Exited()
	first := startShell(t, &ps, "a", "exec sleep 600")
	second := startShell(t, &ps, "a", "exec sleep 600")
	if err := ps.CheckRunning(); err != nil {
		t.Errorf("after the restart: %v", err)
	}
	if err := ps.Kill(); err != nil || first.Running() || second.Running() {
		t.Errorf("Kill: %v, still running: %t and %t", err, first.Running(), second.Running())
	}
}

func TestLogs(t *testing.T) {
	var ps Processes
	<-startShell(t, &ps, "a", "seq 3").Exited()
	for lines, want := range map[int]string{2: "\n--- a ---\n2\n3", AllLines: "\n--- a ---\n1\n2\n3"} {
		if got := ps.Logs(lines); got != want {
			t.Errorf("Logs(%d) = %q, want %q", lines, got, want)
		}
	}
}

func TestNodeSpec(t *testing.T) {
	hosts := HostsAt(strings.Fields("a:1 a:2 a:3 a:4 b:1 b:2 b:3 b:4"), "new", "/data")
	hosts[1].Program = "old"
	joiner := &Host{ID: "j", Program: "new", DataDir: "/j", Founders: Endpoints(hosts), GRPC: "j:1", Gate: "j:2"}
	for h, want := range map[*Host]string{
		hosts[0]: "new run --node-id n1 --data-dir /data/n1 --listen a:1 --http-listen a:2 --join a:1,b:1 --bootstrap-expect 2 -x",
		hosts[1]: "old run --node-id n2 --data-dir /data/n2 --listen b:1 --http-listen b:2 --join a:1,b:1 --bootstrap-expect 2 -x",
		joiner:   "new run --node-id j --data-dir /j --listen j:1 --http-listen  --join a:1,b:1 --gate-listen j:2 -x",
	} {
		spec := h.NodeSpec("-x")
		if got := spec.Path + " " + strings.Join(spec.Args, " "); got != want {
			t.Errorf("got  %s\nwant %s", got, want)
		}
	}
}
