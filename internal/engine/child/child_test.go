// SPDX-License-Identifier: Apache-2.0

package child

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/internal/base/proc"
	"github.com/hastate/hastate/internal/hanode/console"
	"github.com/hastate/hastate/internal/testutil/signals"
	"github.com/hastate/hastate/internal/testutil/wait"
)

// escape starts a process that leaves the group, the session and the environment of the server.
const escape = `setsid env -i sh -c 'echo $$ > '$DIR'/escaped; exec sleep 1000' &
`

// idle is a server that says its number and does nothing.
const idle = "echo $$ > $DIR/server; while :; do sleep 1; done"

func within(t *testing.T) context.Context {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	t.Cleanup(cancel)
	return ctx
}

func TestRun_CrashLoop(t *testing.T) {
	s := run(t, "echo life; printf last; exit 3", func(c *Config) { c.Crashes = 3 })
	begin := time.Now()
	failed := s.phase(Failed, 3)
	if waited := time.Since(begin); waited < firstWait/2+firstWait {
		t.Errorf("three lives within %v: there is no back-off", waited)
	}
	if failed.Life != 3 || !strings.Contains(failed.Reason, "exit code 3, 3 times within 1h0m0s") {
		t.Errorf("it is %+v", failed)
	}
	s.Again()
	s.phase(Failed, 4)
	if got := strings.Count(s.out.String(), "> life\n> last\n"); got < 4 {
		t.Errorf("it printed %q", s.out)
	}
}

func TestRestarts(t *testing.T) {
	r := Restarts{Limit: 9, Window: time.Hour}
	now := time.Now()
	for i, ms := range []int{500, 1000, 2000, 4000, 8000, 16000, 30000, 30000} {
		most := time.Duration(ms) * time.Millisecond
		if wait, loop := r.Ended(now, 1); wait != most || loop {
			t.Errorf("end %d: wait %v, %t, want %v", i, wait, loop, most)
		}
	}
	for range 3 {
		if wait, loop := r.Ended(now, 0); wait != 30*time.Second || !loop {
			t.Errorf("in the loop: %v, %t", wait, loop)
		}
	}
	if wait, loop := r.Ended(now.Add(time.Hour), 0); wait != firstWait/2 || loop {
		t.Errorf("after the window: %v, %t", wait, loop)
	}
}

func TestRestarts_KeepDoublingInACrashLoop(t *testing.T) {
	r := Restarts{Limit: DefaultCrashes, Window: DefaultWindow}
	for i, ms := range []int{500, 1000, 2000, 4000, 8000, 16000, 30000, 30000} {
		wait, loop := r.Ended(time.Now(), 1)
		if wait != time.Duration(ms)*time.Millisecond || loop != (i+1 >= DefaultCrashes) {
			t.Errorf("end %d: wait %v, %t", i, wait, loop)
		}
	}
}

func TestRun_ExitCode(t *testing.T) {
	for script, want := range map[string]int{"exit 0": 0, "exit 7": 7, "kill -9 $$": 137, "exec /nosuch": 127} {
		s := run(t, script, func(c *Config) { c.Once = true })
		s.phase(Gone, 1)
		var how *EndedError
		if err := s.end(); !errors.As(err, &how) || how.Code != want {
			t.Errorf("%s: %v, want code %d", script, err, want)
		}
	}
}

func TestRun_StopsTheServer(t *testing.T) {
	for name, tc := range map[string]struct {
		script  string
		timeout time.Duration
		says    string
	}{
		"it obeys":        {`trap "echo bye; exit 0" TERM; ` + idle, patience, "> bye\n"},
		"it ignores that": {`trap "" TERM; ` + idle, 100 * time.Millisecond, ""},
	} {
		t.Run(name, func(t *testing.T) {
			s := run(t, tc.script, func(c *Config) { c.StopTimeout = tc.timeout })
			id := pid(t, s.dir, "server")
			begun := time.Now()
			if err := s.end(); err != nil {
				t.Error(err)
			}
			if took := time.Since(begun); took > killPatience {
				t.Errorf("it took %v: until the node has given up", took)
			}
			if lives(id) || !strings.Contains(s.out.String(), tc.says) {
				t.Errorf("lives: %t, it said %q", lives(id), s.out)
			}
		})
	}
}

// Kill has ended all when it returns, whatever the processes have done to get away, and the server
// is started again without a back-off: it has not crashed.
func TestKill(t *testing.T) {
	s := run(t, `trap "" TERM; `+escape+idle, func(c *Config) { c.Crashes, c.StopTimeout = 1, time.Millisecond })
	server, escaped := pid(t, s.dir, "server"), pid(t, s.dir, "escaped")
	signals.Send(t, server, syscall.SIGSTOP)
	if err := s.Kill(within(t), "test"); err != nil {
		t.Fatal(err)
	}
	if lives(server) || lives(escaped) {
		t.Errorf("after a kill the server lives: %t, what has escaped from it: %t", lives(server), lives(escaped))
	}
	s.phase(Running, 2)
}

// The node hangs: its keeper ends the server when the lease is over, and not before.
func TestLease(t *testing.T) {
	t.Parallel()
	s := run(t, idle, func(c *Config) { c.Crashes = 1 })
	server := pid(t, s.dir, "server")
	machine := wait.Lateness(t)
	end := clock.Boot{}.Now().Add(2500 * time.Millisecond)
	s.Lease(end.Add(-500 * time.Millisecond)) // a busy machine has two seconds for the next line
	s.Lease(end)                              // it is renewed
	dead(t, server)
	if late := (clock.Boot{}).Now().Sub(end); late < 0 || late > time.Second+time.Duration(machine.Load()) {
		t.Errorf("it ended %v after its lease, the machine was %v late", late, time.Duration(machine.Load()))
	}
	s.phase(Running, 2)
	s.Lease(clock.Boot{}.Now().Add(2 * time.Second))
	s.Lease(0) // it is silent
	wait.Holds(t, 2100*time.Millisecond, func() error {
		if st, _ := s.State(); st.Life != 2 || st.Phase != Running {
			return fmt.Errorf("without a lease it is %+v", st)
		}
		return nil
	})
}

// A server whose own process has ended is gone when all that it has started has ended, too.
func TestRun_EndsWhatTheServerLeaves(t *testing.T) {
	s := run(t, escape+"while ! [ -s $DIR/escaped ]; do :; done; exit 0", func(c *Config) { c.Crashes = 1 })
	escaped := pid(t, s.dir, "escaped")
	failed := s.phase(Failed, 1)
	if !strings.Contains(failed.Reason,
		"crash loop, check the model server's logs, and whether its command stays in the foreground") {
		t.Errorf("a daemon is %+v", failed)
	}
	if lives(escaped) {
		t.Error("it is called gone, and a part of it lives")
	}
}

// Whoever runs a command elsewhere in this process gets its exit code, also while servers end.
func TestRun_TakesNoExitCodes(t *testing.T) {
	s := run(t, "(exit 1) & (exit 2) & setsid true & "+idle, nil)
	ctx := within(t)
	var hooks sync.WaitGroup
	for range 4 {
		hooks.Go(func() {
			for range 25 {
				var how *exec.ExitError
				err := exec.CommandContext(ctx, "sh", "-c", "exit 7").Run()
				if !errors.As(err, &how) || how.ExitCode() != 7 {
					t.Errorf("a hook has ended with %v", err)
				}
			}
		})
	}
	for life := range uint64(5) {
		s.phase(Running, life+1)
		if err := s.Kill(ctx, "test"); err != nil {
			t.Error(err)
		}
	}
	hooks.Wait()
}

// The node is killed, or its keeper, or both.
func TestRun_WhoseParentsAreKilled(t *testing.T) {
	if dir := os.Getenv("CHILD_TEST_DIR"); dir != "" { // the node
		c, err := New(Config{Command: []string{"sh", "-c", os.Getenv("CHILD_TEST_SCRIPT")}, Mark: dir})
		if err != nil {
			t.Fatal(err)
		}
		_ = c.Run(t.Context()) // until it is killed
		return
	}
	// keeper has the number of the server's parent, worker a process of the server's group.
	const script = "echo $PPID > $DIR/keeper; sh -c 'echo $$ > '$DIR'/worker; exec sleep 1000' & "
	node := func(t *testing.T, script string) (*exec.Cmd, string) {
		t.Helper()
		dir := t.TempDir()
		cmd := exec.Command(os.Args[0], "-test.run=^TestRun_WhoseParentsAreKilled$")
		cmd.Env = append(os.Environ(), "CHILD_TEST_DIR="+dir, "CHILD_TEST_SCRIPT=DIR="+dir+"\n"+script)
		if err := cmd.Start(); err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() {
			_ = cmd.Process.Kill()
			_ = cmd.Wait()
		})
		return cmd, dir
	}
	t.Run("node", func(t *testing.T) {
		cmd, dir := node(t, script+escape+idle)
		ids := []int{pid(t, dir, "server"), pid(t, dir, "escaped"), pid(t, dir, "worker"), pid(t, dir, "keeper")}
		_ = cmd.Process.Kill()
		dead(t, ids...)
	})
	t.Run("keeper", func(t *testing.T) {
		s := run(t, script+`setsid sh -c 'echo $$ > '$DIR'/away; exec sleep 1000' & `+idle, nil)
		ids := []int{pid(t, s.dir, "server"), pid(t, s.dir, "away"), pid(t, s.dir, "worker")}
		signals.Send(t, pid(t, s.dir, "keeper"), syscall.SIGKILL)
		s.phase(Running, 2)
		for _, id := range ids {
			if lives(id) {
				t.Errorf("process %d of the first life lives in the second", id)
			}
		}
	})
	t.Run("both", func(t *testing.T) {
		cmd, dir := node(t, script+idle)
		ids := []int{pid(t, dir, "server"), pid(t, dir, "worker")}
		keeper := pid(t, dir, "keeper")
		tied(t, ids[0])
		signals.Send(t, cmd.Process.Pid, syscall.SIGSTOP)
		signals.Send(t, keeper, syscall.SIGKILL)
		_ = cmd.Process.Kill()
		dead(t, ids...)
	})
}

// tied waits until the kernel has the order to end a server's group when its keeper is killed: a
// moment after its start.
func tied(t *testing.T, server int) {
	t.Helper()
	wait.Until(t, patience, func() error {
		info, err := os.ReadFile(fmt.Sprintf("/proc/%d/fdinfo/%d", server, proc.KillPipeFD))
		if err != nil {
			return err
		}
		_, rest, _ := strings.Cut(string(info), "flags:")
		flags, err := strconv.ParseInt(strings.Fields(rest)[0], 8, 64)
		if err == nil && flags&syscall.O_ASYNC == 0 {
			err = errors.New("it is not tied to its keeper")
		}
		return err
	})
}

// A server starts only when nothing of one that a former node has left is there.
func TestRun_ClearsUpFirst(t *testing.T) {
	dir := t.TempDir()
	left := exec.Command("sleep", "1000")
	left.Env = []string{markVariable + "=" + dir}
	if err := left.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		_ = left.Process.Kill()
		_ = left.Wait()
	})
	s := run(
		t,
		fmt.Sprintf("grep -q '^State:.[^Z]' /proc/%d/status && echo two; %s", left.Process.Pid, idle),
		func(c *Config) { c.Mark = dir },
	)
	pid(t, s.dir, "server")
	if lives(left.Process.Pid) || strings.Contains(s.out.String(), "two") {
		t.Error("there were two servers")
	}
}

// Nobody reads the output: the server goes on, and what is read later says what is missing.
func TestRun_OutputFlood(t *testing.T) {
	r, w := io.Pipe()
	out := console.NewAsyncWriter(w, 1<<16)
	s := run(t, "head -c 4000000 /dev/zero | tr '\\0' x | fold -w 99; echo done > $DIR/done; "+idle, func(c *Config) {
		c.Output = Lines(out, "")
	})
	wait.Until(t, patience, func() error {
		_, err := os.Stat(s.dir + "/done")
		return err
	})
	read := make(chan string)
	go func() {
		text, _ := io.ReadAll(r)
		read <- string(text)
	}()
	out.Close(patience)
	_ = w.Close()
	if text := <-read; !strings.Contains(text, "lines were dropped here") {
		t.Errorf("%d bytes, and nothing is said of the rest", len(text))
	}
}

func TestNew_Refuses(t *testing.T) {
	for name, c := range map[string]Config{
		"no command": {Mark: "m"},
		"no mark":    {Command: []string{"sh"}},
		"no program": {Command: []string{"/nosuch"}, Mark: "m"},
		"crashes":    {Command: []string{"sh"}, Mark: "m", Crashes: -1},
		"window":     {Command: []string{"sh"}, Mark: "m", Window: time.Millisecond},
		"timeout":    {Command: []string{"sh"}, Mark: "m", StopTimeout: -time.Second},
		"start":      {Command: []string{"sh"}, Mark: "m", StartTimeout: -time.Second},
	} {
		if _, err := New(c); !errors.Is(err, hastate.ErrInvalid) {
			t.Errorf("%s: %v", name, err)
		}
	}
}

// What a daemon or another host runs does not end with the process that was started here.
func TestNew_RefusesClients(t *testing.T) {
	for _, mayEndAll := range []bool{true, false} {
		err := refuseOtherUser([]string{"/usr/bin/sudo", "server"}, mayEndAll)
		if mayEndAll != (err == nil) || err != nil && !errors.Is(err, hastate.ErrInvalid) {
			t.Errorf("sudo, and the node may end processes of all users: %t: %v", mayEndAll, err)
		}
	}
	dir := t.TempDir()
	for name, fits := range map[string]bool{
		"docker-compose":       false,
		"nerdctl":              false,
		"ctr":                  false,
		"ssh":                  false,
		"docker-entrypoint.sh": true,
	} {
		path := filepath.Join(dir, name)
		if err := os.WriteFile(path, []byte("#!/bin/sh\n"), 0o700); err != nil { //nolint:gosec // it is a program
			t.Fatal(err)
		}
		_, err := New(Config{Command: []string{path, "run"}, Mark: dir})
		if fits != (err == nil) || err != nil && !errors.Is(err, hastate.ErrInvalid) {
			t.Errorf("%s: %v", name, err)
		}
	}
}
