// SPDX-License-Identifier: Apache-2.0

package main

import (
	"bytes"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/rogpeppe/go-internal/testscript"
	"github.com/spf13/cobra"
	"go.uber.org/goleak"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/client"
	"github.com/hastate/hastate/internal/testutil/memnet"
	"github.com/hastate/hastate/internal/testutil/wait"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

func TestMain(m *testing.M) { testscript.Main(suite{m}, map[string]func(){"hactl": main}) }

// suite runs the tests with an empty home directory, and several at once, since they mostly wait
// for timeouts.
type suite struct{ m *testing.M }

func (s suite) Run() int {
	home, err := os.MkdirTemp("", "hactl-home-")
	err = errors.Join(
		err,
		os.Setenv("HOME", home),
		os.Unsetenv("HACTL_CONFIG"),
		os.Unsetenv("XDG_CONFIG_HOME"),
		flag.Set("test.parallel", "6"),
	)
	if err != nil {
		panic(err)
	}
	memnet.Install()
	code := s.m.Run()
	if err := os.Remove(home); err != nil {
		fmt.Fprintln(os.Stderr, "a test that writes to the home directory must set its own:", err)
		return 1
	}
	return code
}

// The scripts run hactl as a process of its own against a fake node in this one.
func TestScripts(t *testing.T) {
	t.Parallel()
	machine := wait.Stalls(t)
	testscript.Run(t, testscript.Params{
		Dir:                 "testdata/script",
		RequireExplicitExec: true,
		RequireUniqueNames:  true,
		Setup: func(env *testscript.Env) error {
			addr := newFakeNode().serve(deferrer{env})
			leaderless := newFakeNode()
			leaderless.leaderless = true
			silent, err := net.Listen("tcp", "127.0.0.1:0") // nobody accepts
			if err != nil {
				return err
			}
			env.Defer(func() { _ = silent.Close() }) // nothing was written to it
			env.Setenv("SILENT", silent.Addr().String())
			env.Setenv("NODE", addr)
			env.Setenv("LEADERLESS", leaderless.serve(deferrer{env}))
			env.Setenv("NOBODY", "127.0.0.1:1") // a port that was just closed could go to another script's node
			env.Setenv("HACTL_ENDPOINTS", addr)
			env.Setenv("HOME", filepath.Join(env.WorkDir, "home"))
			// A process with the race detector otherwise waits a second at its end.
			env.Setenv("GORACE", "atexit_sleep_ms=0")
			return nil
		},
		Cmds: map[string]func(ts *testscript.TestScript, neg bool, args []string){
			"code": func(ts *testscript.TestScript, _ bool, args []string) { checkCode(ts, machine, args) },
		},
	})
}

// deferrer lets the fake node end with a script.
type deferrer struct{ env *testscript.Env }

func (d deferrer) Cleanup(f func())  { d.env.Defer(f) }
func (d deferrer) Fatal(args ...any) { d.env.T().Fatal(args...) }

// checkCode runs a command and compares its exit code: code 2 hactl foo. Standard
// output and error are written to the files stdout.txt and stderr.txt.
func checkCode(ts *testscript.TestScript, machine *atomic.Int64, args []string) {
	want, err := strconv.Atoi(args[0])
	ts.Check(err)
	got, stdout, stderr := 0, "", ""
	for range 5 {
		before := machine.Load()
		got, stdout, stderr = execute(ts, args[1:])
		if got == want || got == exitOK || !wait.Stalled(ts, machine, before, stderr) {
			break
		}
		// The machine has stood still, which may have taken the time that --timeout gives.
	}
	ts.Check(os.WriteFile(ts.MkAbs("stdout.txt"), []byte(stdout), 0o600))
	ts.Check(os.WriteFile(ts.MkAbs("stderr.txt"), []byte(stderr), 0o600))
	if got != want {
		ts.Fatalf("%v exited with %d, want %d\n%s%s", args[1:], got, want, stdout, stderr)
	}
	// Every error is two lines: what happened, and what to do next.
	lines := strings.Split(strings.TrimSpace(stderr), "\n")
	if want != 0 &&
		(len(lines) < 2 ||
			!strings.HasPrefix(lines[len(lines)-2], "error: ") ||
			!strings.HasPrefix(lines[len(lines)-1], "next: ")) {
		ts.Fatalf("%v: stderr is not an error and what to do next:\n%s", args[1:], stderr)
	}
}

// execute runs a program of the script's PATH to its end.
func execute(ts *testscript.TestScript, args []string) (code int, stdout, stderr string) {
	path, err := exec.LookPath(args[0])
	if err != nil {
		path = filepath.Join(strings.Split(ts.Getenv("PATH"), string(os.PathListSeparator))[0], args[0])
	}
	var out, errs bytes.Buffer
	cmd := exec.Command(path, args[1:]...)
	cmd.Dir, cmd.Stdout, cmd.Stderr = ts.MkAbs("."), &out, &errs
	for _, name := range []string{"HOME", "HACTL_ENDPOINTS", "PATH", "XDG_CONFIG_HOME", "GORACE"} {
		if v := ts.Getenv(name); v != "" {
			cmd.Env = append(cmd.Env, name+"="+v)
		}
	}
	if err := cmd.Run(); err != nil && !errors.As(err, new(*exec.ExitError)) {
		ts.Fatalf("run %v: %v", args, err)
	}
	return cmd.ProcessState.ExitCode(), out.String(), errs.String()
}

// runHere runs hactl in this process, without a terminal.
func runHere(t *testing.T, stdin io.Reader, args ...string) (code int, stdout, stderr string) {
	t.Helper()
	var out, errs bytes.Buffer
	code = run(t.Context(), args, stdin, &out, &errs)
	return code, out.String(), errs.String()
}

func TestRun_LeavesNothingBehind(t *testing.T) {
	addr := newFakeNode().serve(t)
	defer goleak.VerifyNone(t, goleak.IgnoreCurrent())
	for _, args := range [][]string{
		{"status"},
		{"watch", "--count", "2"},
		{"session", "put", "a", "x"},
		{"session", "watch", "--count", "1"},
		{"primary", "missing"},
	} {
		_, _, _ = runHere(t, strings.NewReader(""), append(args, "--endpoints", addr)...)
	}
}

// Each client would find out anew which endpoints do not answer.
func TestRun_OneClient(t *testing.T) {
	var (
		mu    sync.Mutex // guards asked
		asked = make(map[string][]string)
	)
	n := newFakeNode()
	n.groups = []string{"chat"}
	addr := n.serve(
		t,
		grpc.UnaryInterceptor(
			func(ctx context.Context, req any, info *grpc.UnaryServerInfo, handle grpc.UnaryHandler) (any, error) {
				// Who looks for a majority, since an answer is late, asks for the status.
				if from, ok := peer.FromContext(ctx); ok && info.FullMethod != pb.ClusterService_Status_FullMethodName {
					mu.Lock()
					defer mu.Unlock()
					asked[from.Addr.String()] = append(asked[from.Addr.String()], info.FullMethod)
				}
				return handle(ctx, req)
			},
		),
	)
	if code, _, stderr := runHere(t, nil, "group", "pause", "--endpoints", addr); code != 0 {
		t.Fatal(stderr)
	}
	mu.Lock()
	defer mu.Unlock()
	if len(asked) != 1 {
		t.Errorf("asked over %d connections: %v", len(asked), asked)
	}
}

// At 3 a.m. nobody knows by heart what a command takes.
func TestArguments_AreShown(t *testing.T) {
	code, _, stderr := runHere(t, nil, "rollout", "start")
	if code != exitUsage || !strings.Contains(stderr, "2 needed, 0 given: hactl rollout start GROUP NAME:VERSION") {
		t.Errorf("exit code %d, %s", code, stderr)
	}
}

// hactl switchover --to "$TARGET", and the variable is not set.
func TestTo_Empty(t *testing.T) {
	for _, args := range [][]string{{"switchover"}, {"failover", "--yes"}, {"leader", "transfer"}} {
		code, _, stderr := runHere(t, nil, append(args, "--to", "", "--endpoints", newFakeNode().serve(t))...)
		if code != exitUsage || !strings.Contains(stderr, "it names no node") {
			t.Errorf("%v: exit code %d, %s", args, code, stderr)
		}
	}
}

func TestExitCode(t *testing.T) {
	for _, tc := range []struct {
		err  error
		want int
	}{
		{nil, 0},
		{usagef("x"), 2},
		{adviceError{usagef("x"), "y"}, 2},
		{fmt.Errorf("a: %w", hastate.ErrNoLeader), 3},
		{&hastate.NotLeaderError{}, 3},
		{&hastate.NotLeaderError{LeaderID: "n1", LeaderAddress: "a:1"}, 3},
		{fmt.Errorf("a: %w", &hastate.OutcomeUnknownError{Reason: "r"}), 4},
		{errors.Join(hastate.ErrNoLeader, hastate.ErrOutcomeUnknown), 4},
		{client.ErrNoPrimary, 1},
		{hastate.ErrFenced, 1},
		{errors.New("x"), 1},
	} {
		if got := exitCode(tc.err); got != tc.want {
			t.Errorf("exitCode(%v) = %d, want %d", tc.err, got, tc.want)
		}
	}
}

// Every command says what it does, and every error brings advice of one line.
func TestCommands_Documented(t *testing.T) {
	var walk func(c *cobra.Command)
	walk = func(c *cobra.Command) {
		if c.Short == "" {
			t.Errorf("%s has no short text", c.CommandPath())
		}
		if !c.Runnable() {
			t.Errorf("%s does nothing", c.CommandPath())
		}
		for _, sub := range c.Commands() {
			walk(sub)
		}
	}
	walk((&app{}).root())
	for _, err := range []error{
		hastate.ErrNotLeader, hastate.ErrNoLeader, hastate.ErrFenced, hastate.ErrOutcomeUnknown, hastate.ErrCompacted,
		hastate.ErrLimit,
		hastate.ErrConflict, hastate.ErrClientExpired, hastate.ErrNotFound, hastate.ErrAlreadyExists,
		hastate.ErrInvalid, hastate.ErrClosed,
		hastate.ErrPrecondition, hastate.ErrOtherCluster, client.ErrNoPrimary, errors.New("two\nlines"),
	} {
		var buf bytes.Buffer
		report(&buf, "hactl x", err)
		if strings.Count(buf.String(), "\n") != 2 || !strings.HasPrefix(buf.String(), "error: ") {
			t.Errorf("report of %v is %q", err, buf.String())
		}
	}
}

// What the API calls a field is a flag here, and no kind of error is named for itself.
func TestReport_InWords(t *testing.T) {
	for _, tc := range []struct {
		err  error
		want string
	}{
		{
			&hastate.LimitError{Limit: "calm_ms", Maximum: 604_800_000, Actual: 3_600_000_000},
			"set group: --calm is 1000h0m0s, the maximum is 168h0m0s",
		},
		{
			&hastate.LimitError{Limit: "max_unavailable", Maximum: 2, Actual: 3},
			"set group: --max-unavailable is 3, the maximum is 2",
		},
		{
			&hastate.LimitError{Limit: "model versions", Maximum: 2, Actual: 3},
			"set group: model versions is 3, the limit is 2",
		},
		{
			fmt.Errorf("%w: %w", hastate.ErrPrecondition, fmt.Errorf("%w: wait", hastate.ErrPrecondition)),
			"set group: wait",
		},
	} {
		var out bytes.Buffer
		report(&out, "hactl group set", fmt.Errorf("set group: %w", tc.err))
		if got, _, _ := strings.Cut(out.String(), "\n"); got != "error: "+tc.want {
			t.Errorf("%v is reported as %q, want %q", tc.err, got, tc.want)
		}
	}
}

// Nodes have no roles, so that no other certificate helps where something refuses.
func TestAdvice(t *testing.T) {
	for want, errs := range map[string][]error{
		"a proxy or another program": {
			status.Error(codes.PermissionDenied, "no"),
			status.Error(codes.Unauthenticated, "no"),
		},
		"the voter that needs space": {&hastate.LimitError{Limit: hastate.LimitStoreBytes}},
		"raise its quota":            {&hastate.LimitError{Limit: hastate.LimitGroupBytes}},
		"more than one cluster": {
			fmt.Errorf("gave up: %w: %w", context.DeadlineExceeded, &hastate.OtherClusterError{}),
		},
	} {
		for _, err := range errs {
			if got := advice("hactl status", err); !strings.Contains(got, want) {
				t.Errorf("%v: %s", err, got)
			}
		}
	}
}

func TestParseAt(t *testing.T) {
	now := time.Date(2026, 3, 1, 2, 0, 0, 0, time.UTC)
	for _, tc := range []struct {
		at   string
		want time.Time
		bad  bool
	}{
		{"", now, false},
		{"90s", now.Add(90 * time.Second), false},
		{"2026-03-01T03:00:00Z", now.Add(time.Hour), false},
		{"2026-03-01T01:00:00Z", now, true},
		{"-5s", now, true},
		{"tomorrow", now, true},
	} {
		got, err := parseAt(tc.at, now)
		if !got.Equal(tc.want) || (err != nil) != tc.bad {
			t.Errorf("parseAt(%q) = %v, %v", tc.at, got, err)
		}
	}
}

// A change without its time is of no use to who reads it in the morning.
func TestWatch_SaysWhen(t *testing.T) {
	addr := newFakeNode().serve(t)
	for _, args := range [][]string{{"watch"}, {"session", "watch"}} {
		code, out, errs := runHere(t, strings.NewReader(""), append(args, "--count", "1", "--endpoints", addr)...)
		at, _, _ := strings.Cut(strings.TrimPrefix(out, "time="), " ")
		if _, err := time.Parse(time.RFC3339, at); code != 0 || err != nil {
			t.Errorf("%v: exit %d, %q, %q: %v", args, code, out, errs, err)
		}
	}
}
