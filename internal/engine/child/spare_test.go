// SPDX-License-Identifier: Apache-2.0

package child

import (
	"context"
	"crypto/rand"
	"errors"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"

	"github.com/hastate/hastate/internal/testutil/wait"
)

func newGPU(t *testing.T) string {
	t.Helper()
	name := "test-" + rand.Text()
	t.Cleanup(func() { _ = os.Remove(lockPrefix + name) })
	return name
}

func runSpare(t *testing.T, gpus ...string) (*server, *attached) {
	t.Helper()
	s := run(t, `echo $$ >$DIR/server; exec sleep 1000`, func(c *Config) { c.SpareGPUs, c.Cold = gpus, true })
	s.phase(Gone, 0)
	in, _ := attachTo(t, s)
	return s, in.(*attached)
}

// tryAcquire does not wait.
func tryAcquire(a *attached) error {
	ctx, cancel := context.WithCancel(context.Background())
	cancel()
	return a.Acquire(ctx)
}

func TestSpare_HasItsGPUsUntilItsServerIsGone(t *testing.T) {
	one, two := newGPU(t), newGPU(t)
	first, a := runSpare(t, two)
	_, both := runSpare(t, one, two)
	_, c := runSpare(t, one)
	if err := a.Acquire(within(t)); err != nil {
		t.Fatal(err)
	}
	first.resume()
	server := pid(t, first.dir, "server")
	if err := tryAcquire(both); err == nil || !strings.Contains(err.Error(), first.dir) {
		t.Fatalf("a GPU that is in use: %v", err)
	}
	if err := c.Acquire(within(t)); err != nil {
		t.Fatalf("a GPU that a failed attempt had locked: %v", err)
	}
	if err := c.Vacate(within(t), false); err != nil {
		t.Fatal(err)
	}
	for _, file := range first.gpus.handOver() { // as if its node had died
		_ = file.Close()
	}
	if err := tryAcquire(both); !errors.Is(err, syscall.EWOULDBLOCK) || !lives(server) {
		t.Fatal("the lock has ended before the server")
	}
	if err := first.suspend(within(t)); err != nil {
		t.Fatal(err)
	}
	if err := both.Acquire(within(t)); err != nil {
		t.Fatal(err)
	}
}

func TestSpare_KillsWhatACrashedHolderLeft(t *testing.T) {
	gpu := newGPU(t)
	worker := exec.Command("sleep", "1000")
	worker.Env = []string{markVariable + "=" + gpu}
	if err := worker.Start(); err != nil {
		t.Fatal(err)
	}
	defer func() { _, _ = worker.Process.Kill(), worker.Wait() }()
	wait.Until(t, patience, func() error {
		if left, _ := marked(gpu); len(left) == 0 {
			return os.ErrNotExist
		}
		return os.WriteFile(lockPrefix+gpu, []byte(gpu), 0o600)
	})
	_, a := runSpare(t, gpu)
	if err := a.Acquire(within(t)); err != nil {
		t.Fatal(err)
	}
	if left, err := marked(gpu); err != nil || len(left) > 0 {
		t.Errorf("%d processes are left, %v", len(left), err)
	}
}
