// SPDX-License-Identifier: Apache-2.0

package child

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/prometheus/procfs"
	"go.uber.org/goleak"

	"github.com/hastate/hastate/internal/testutil/wait"
)

// patience is for what takes milliseconds on an idle machine.
const patience = 20 * time.Second

// testShmVariable brings the tests' own shmDir to their keepers and servers.
const testShmVariable = "TEST_SHM"

func TestMain(m *testing.M) {
	shmDir = os.Getenv(testShmVariable)
	if len(os.Args) > 1 && os.Args[1] == mapperArgument {
		runMapper(os.Args[2:])
	}
	if code, kept := Keep(os.Args); kept {
		if code != 0 {
			panic("nothing was started")
		}
		return
	}
	// A process with the race detector otherwise waits a second at its end, and each server here
	// has a keeper.
	if err := os.Setenv("GORACE", os.Getenv("GORACE")+" atexit_sleep_ms=0"); err != nil {
		panic(err)
	}
	wait.SetParallel(8) // these tests mostly wait

	var err error
	shmDir, err = os.MkdirTemp("/dev/shm", "hastate-test-")
	if err := errors.Join(err, os.Setenv(testShmVariable, shmDir)); err != nil {
		panic(err)
	}
	goleak.VerifyTestMain(m, goleak.Cleanup(func(code int) {
		_ = os.RemoveAll(shmDir)
		os.Exit(code) //nolint:forbidigo // it is the tests' main
	}))
}

// printed is what a server has printed.
type printed struct {
	mu  sync.Mutex // guards buf
	buf bytes.Buffer
}

func (p *printed) Write(b []byte) (int, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.buf.Write(b)
}

func (p *printed) String() string {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.buf.String()
}

// server is a shell script under supervision.
type server struct {
	*Child
	t   *testing.T
	out *printed
	// dir is $DIR in the script.
	dir string
	// end stops it and returns what Run did.
	end func() error
}

// run starts a script. What is left of it at the end of the test fails it.
func run(t *testing.T, script string, edit func(*Config)) *server {
	t.Helper()
	s := &server{t: t, out: &printed{}, dir: t.TempDir()}
	cfg := Config{
		Command: []string{"sh", "-c", "DIR=" + s.dir + "\n" + script}, Mark: s.dir, Output: Lines(s.out, "> "),
		StopTimeout: patience, Window: time.Hour,
	}
	if edit != nil {
		edit(&cfg)
	}
	c, err := New(cfg)
	if err != nil {
		t.Fatal(err)
	}
	s.Child = c
	ctx, cancel := context.WithCancel(context.WithoutCancel(t.Context()))
	done := make(chan error, 1)
	go func() { done <- c.Run(ctx) }()
	s.end = sync.OnceValue(func() error {
		cancel()
		return <-done
	})
	t.Cleanup(func() {
		_ = s.end()
		if left, err := marked(s.dir); err != nil || len(left) > 0 {
			t.Errorf("%d processes are left, %v", len(left), err)
		}
		if t.Failed() {
			t.Logf("it printed:\n%s", s.out)
		}
	})
	return s
}

// phase waits for a phase of a life.
func (s *server) phase(want Phase, life uint64) State {
	s.t.Helper()
	var got State
	wait.Until(s.t, patience, func() error {
		if got, _ = s.State(); got.Phase != want || got.Life < life {
			return fmt.Errorf("it is %+v, want phase %d of life %d", got, want, life)
		}
		return nil
	})
	return got
}

// pid waits for the process id that a script writes to $DIR/NAME.
func pid(t *testing.T, dir, name string) int {
	t.Helper()
	var id int
	wait.Until(t, patience, func() error {
		text, err := os.ReadFile(filepath.Join(dir, name))
		if err != nil {
			return err
		}
		if !strings.HasSuffix(string(text), "\n") {
			return errors.New("it is not written yet")
		}
		id, err = strconv.Atoi(strings.TrimSpace(string(text)))
		return err
	})
	return id
}

// pidAfter waits for another one than old.
func pidAfter(t *testing.T, dir, name string, old int) int {
	t.Helper()
	id := old
	wait.Until(t, patience, func() error {
		if id = pid(t, dir, name); id == old {
			return errors.New("it is the old one")
		}
		return nil
	})
	return id
}

// lives reports whether a process does anything.
func lives(id int) bool {
	p, err := procfs.NewProc(id)
	if err != nil {
		return false
	}
	s, err := p.Stat()
	return err == nil && s.State != "Z" && s.State != "X"
}

// dead waits for the end of a process.
func dead(t *testing.T, ids ...int) {
	t.Helper()
	wait.Until(t, patience, func() error {
		for _, id := range ids {
			if lives(id) {
				return fmt.Errorf("process %d lives", id)
			}
		}
		return nil
	})
}
