// SPDX-License-Identifier: Apache-2.0

//go:build process

package process

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/prometheus/procfs"

	"github.com/hastate/hastate/election"
	"github.com/hastate/hastate/internal/base/proc"
	"github.com/hastate/hastate/internal/testutil/signals"
	"github.com/hastate/hastate/internal/testutil/wait"
)

// lives reports whether a process does anything.
func lives(pid int) bool {
	p, err := procfs.NewProc(pid)
	if err != nil {
		return false
	}
	s, err := p.Stat()
	return err == nil && s.State != "Z" && s.State != "X"
}

// endsWithLease waits for the end of a server whose lease has just been renewed for the last time.
// It must not outlive that, but by what the machine is late.
func endsWithLease(t *testing.T, machine *atomic.Int64, server int) {
	t.Helper()
	end, before := time.Now().Add(election.Lan.Lease), machine.Load()
	var alive time.Time // it was then, whenever it is looked at again
	eventually(t, "the end of the server", func() error {
		if now := time.Now(); lives(server) {
			alive = now
			return errors.New("it lives")
		}
		return nil
	})
	late, lost := alive.Sub(end), time.Duration(machine.Load()-before)
	if late > lost {
		t.Errorf("the server lived %v after the end of its lease, the machine was %v late", late, lost)
	}
}

// TestChild has three nodes that have started their model servers themselves: unmodified ones,
// which know nothing of hastate.
func TestChild(t *testing.T) {
	dir := t.TempDir()
	c := newCluster(t, options{nodeArgs: func(id string) []string {
		at := addresses(t, 2)
		return []string{
			"--instance-kind",
			"tcp",
			"--instance-target",
			at[0],
			"--instance-address",
			at[0],
			"--instance-interval",
			"100ms",
			"--",
			"sh",
			"-c",
			fmt.Sprintf("echo $$ >> %s; exec %s textserver --http %s --grpc %s --name %s",
				filepath.Join(dir, id), hanodePath, at[0], at[1], id),
		}
	}})
	// pids are the process ids of the model servers of a node, in the order of their starts.
	pids := func(h *host) []int {
		text, err := os.ReadFile(filepath.Join(dir, h.id))
		if err != nil {
			t.Fatal(err)
		}
		var ids []int
		for line := range strings.FieldsSeq(string(text)) {
			id, err := strconv.Atoi(line)
			if err != nil {
				t.Fatal(err)
			}
			ids = append(ids, id)
		}
		return ids
	}
	machine := wait.Lateness(t)
	newest := func(h *host) int {
		ids := pids(h)
		return ids[len(ids)-1]
	}
	c.ready(3)
	h, epoch := c.serving(0)

	t.Run("killed", func(t *testing.T) {
		if err := syscall.Kill(newest(h), syscall.SIGKILL); err != nil {
			t.Fatal(err)
		}
		next, after := c.as(t).serving(epoch)
		if tr := c.as(t).replaced(epoch); !strings.Contains(tr.GetReason(), "signal 9") {
			t.Errorf("the group has waited for the lease, the history says %v", tr)
		}
		if next == h {
			t.Errorf("%s serves again: it has nothing that runs", h.id)
		}
		h, epoch = next, after
		c.as(t).ready(3)
	})
	t.Run("paused until the lease ends", func(t *testing.T) {
		h, epoch = c.as(t).serving(0) // a machine that stands still moves it
		others := c.but(h)
		server := newest(h)
		signals.Send(t, server, syscall.SIGSTOP)
		for _, o := range others {
			send(t, o.node, syscall.SIGSTOP)
		}
		endsWithLease(t, machine, server) // no renewal commits any more
		for _, o := range others {
			send(t, o.node, syscall.SIGCONT)
		}
		h, epoch = c.as(t).serving(epoch)
		c.as(t).ready(3)
	})
	t.Run("beside a node that hangs", func(t *testing.T) {
		h, epoch = c.as(t).serving(0)
		server := newest(h)
		send(t, h.node, syscall.SIGSTOP)
		endsWithLease(t, machine, server)
		old := h
		h, epoch = c.as(t).serving(epoch)
		send(t, old.node, syscall.SIGCONT)
		c.as(t).ready(3)
	})
	t.Run("stopped", func(t *testing.T) {
		send(t, h.node, syscall.SIGTERM)
		stopped(t, h)
		if slices.ContainsFunc(pids(h), lives) {
			t.Error("the node has left a model server")
		}
		old := h
		h, epoch = c.as(t).serving(epoch)
		c.as(t).startNode(old)
		c.as(t).ready(3)
	})
	t.Run("node killed", func(t *testing.T) {
		kill(t, h.node)
		eventually(t, "the end of the server", func() error {
			if slices.ContainsFunc(pids(h), lives) {
				return errors.New("it lives")
			}
			return nil
		})
	})
}

// TestChild_ExitCode: a node that was started for one life of its model server ends with its exit
// code.
func TestChild_ExitCode(t *testing.T) {
	at := addresses(t, 2)
	p := start(t, proc.Spec{Name: "node", Path: hanodePath, Args: []string{
		"run", "--node-id", "n1", "--data-dir", t.TempDir(), "--listen", at[0], "--http-listen", "",
		"--bootstrap-expect", "1",
		"--instance-kind", "tcp", "--instance-target", at[1], "--instance-address", at[1], "--child-restart", "never",
		"--", "sh", "-c", "echo last words; exit 7",
	}})
	if code := ended(t, p); code != 7 || !strings.Contains(p.Tail(), "sh: last words") {
		t.Errorf("exit code %d:\n%s", code, p.Tail())
	}
}
