// SPDX-License-Identifier: Apache-2.0

package child

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"

	"github.com/hastate/hastate/internal/engine/adapter"
	"github.com/hastate/hastate/internal/engine/tracker"
	"github.com/hastate/hastate/internal/peerpb"
	"github.com/hastate/hastate/internal/status/condition"
	"github.com/hastate/hastate/internal/testutil/gguf"
	"github.com/hastate/hastate/internal/testutil/signals"
	"github.com/hastate/hastate/internal/testutil/wait"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// startDaemon starts a process that counts as the weights daemon of a server, and returns its ID.
func startDaemon(t *testing.T, server string) int {
	t.Helper()
	cmd := exec.Command("sleep", "1000")
	cmd.Env = []string{daemonVariable + "=" + server}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		_ = cmd.Process.Kill()
		_ = cmd.Wait()
	})
	return cmd.Process.Pid
}

// runWithDaemon starts a server whose daemon is startDaemon(t, s.dir). awaitWatch waits until its
// node has found that.
func runWithDaemon(t *testing.T, head string) (s *server, awaitWatch func(daemon int)) {
	t.Helper()
	log := &printed{}
	s = run(t, idle, func(c *Config) {
		c.Daemon = c.Mark
		c.Head.NodeID = head
		c.Logger = slog.New(slog.NewTextHandler(log, nil))
	})
	return s, func(daemon int) {
		t.Helper()
		wait.Until(t, patience, func() error {
			if !strings.Contains(log.String(), fmt.Sprintf("weights daemon\" pid=%d\n", daemon)) {
				return fmt.Errorf("the node does not watch process %d:\n%s", daemon, log)
			}
			return nil
		})
	}
}

func TestDaemon_ItsExitRestartsTheServer(t *testing.T) {
	t.Parallel()
	s, awaitWatch := runWithDaemon(t, "")
	startDaemon(t, "another server")
	server := pid(t, s.dir, "server")
	for range 2 { // the next daemon starts after the next server
		daemon := startDaemon(t, s.dir)
		awaitWatch(daemon)
		signals.Send(t, daemon, syscall.SIGKILL)
		dead(t, server)
		server = pidAfter(t, s.dir, "server", server)
	}
	for _, event := range s.history.History().Events {
		if event.Reason != "its weights daemon has exited" {
			t.Errorf("the history has %+v", event)
		}
	}
}

func TestDaemon_IsRestartedForNewerFiles(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	command := []string{"sh", "--model", dir + "/model.gguf"}
	writeWeights := func() {
		if err := os.WriteFile(dir+"/model.gguf", gguf.Tiny(1), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	writeWeights()
	daemon := startDaemon(t, dir)
	log := &printed{}
	c, err := New(Config{Command: command, Mark: dir, Daemon: dir, Logger: slog.New(slog.NewTextHandler(log, nil))})
	if err != nil {
		t.Fatal(err)
	}
	c.dropSuspectWeights()
	if strings.Contains(log.String(), "restarting") {
		t.Fatalf("the files have not changed, but: %s", log)
	}

	wait.Until(t, patience, func() error {
		writeWeights() // the clock of files is coarse
		c.dropSuspectWeights()
		if hasMemory(daemon) {
			return errors.New("the daemon keeps the old weights")
		}
		return nil
	})
}

// reciting is an instance that reports some statuses, and then sends on done.
type reciting struct {
	adapter.Instance
	statuses []adapter.Status
	done     chan struct{}
}

func (r *reciting) Watch(ctx context.Context, report func(adapter.Status)) error {
	for _, status := range r.statuses {
		report(status)
	}
	r.statuses = nil
	select {
	case r.done <- struct{}{}:
	case <-ctx.Done():
	}
	<-ctx.Done()
	return ctx.Err()
}

func TestDaemon_IsRestartedOnlyForWrongAnswers(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		codes []condition.Code
		stays bool
	}{
		"a crash":                    {[]condition.Code{condition.None}, true},
		"errors":                     {[]condition.Code{condition.WrongAnswers, condition.Errors}, true},
		"wrong answers":              {[]condition.Code{condition.WrongAnswers}, false},
		"wrong answers, then a hang": {[]condition.Code{condition.WrongAnswers, condition.Stalled}, false},
		"wrong answers that ended":   {[]condition.Code{condition.WrongAnswers, condition.None}, true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s, awaitWatch := runWithDaemon(t, "")
			other := startDaemon(t, s.dir+"2")
			daemon := startDaemon(t, s.dir)
			daemonWorker := startDaemon(t, s.dir)
			awaitWatch(daemon)

			health := &reciting{done: make(chan struct{})}
			for _, code := range c.codes {
				status := adapter.Status{State: pb.InstanceState_INSTANCE_STATE_READY, Code: code}
				health.statuses = append(health.statuses, status)
			}
			collect(t, &attached{Instance: health, child: s.Child, watchdog: tracker.NewWatchdog(0)})
			<-health.done
			if err := s.Kill(within(t), name); err != nil {
				t.Fatal(err)
			}
			s.phase(Running, 2)

			if !c.stays {
				dead(t, daemon, daemonWorker)
			}
			if lives(daemon) != c.stays || !lives(other) {
				t.Errorf("its daemon lives: %v, want %v; another's: %v", lives(daemon), c.stays, lives(other))
			}
		})
	}
}

func TestDaemon_OfAWorkerIsRestartedWithTheHeads(t *testing.T) {
	t.Parallel()
	head, err := New(Config{Command: []string{"sh"}, Mark: t.TempDir(), Workers: []Worker{
		{NodeID: "worker", Command: []string{"sleep", "1000"}},
	}})
	if err != nil {
		t.Fatal(err)
	}
	nextOrder := func() *peerpb.OrderRankRequest {
		head.dropSuspectWeights()
		head.orderStart()
		return head.head.links[0].start
	}
	head.weightsAreSuspect = true
	order := nextOrder()
	if nextOrder().GetReloadWeights() {
		t.Error("the start after the next one loads the weights again too")
	}

	worker, _ := runWithDaemon(t, "head")
	daemon := startDaemon(t, worker.dir)
	worker.phase(Gone, 0)
	state, err := worker.Obey("head", &peerpb.OrderRankRequest{})
	if err != nil {
		t.Fatal(err)
	}
	order.AfterId = state.GetOrderId()
	if _, err := worker.Obey("head", order); err != nil {
		t.Fatal(err)
	}
	dead(t, daemon)
	worker.phase(Running, 1)
}
