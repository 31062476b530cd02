// SPDX-License-Identifier: Apache-2.0

package child

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/hastate/hastate/internal/testutil/signals"
	"github.com/hastate/hastate/internal/testutil/wait"
)

// fakeDocker keeps each container as a file with its options, which outlives the client.
// TestContainers has the same situations with real runtimes.
const fakeDocker = `#!/bin/sh
cd "${0%/*}"
[ ! -e down ] || { echo "Cannot connect to the Docker daemon" >&2; exit 1; }
verb=$1; shift
case $verb in
run)
  ! grep -qsx -- --name=server containers/* || { echo "Conflict: the name is in use" >&2; exit 125; }
  trap 'touch terminated; exit 0' TERM
  printf '%s\n' "$@" >new; mv new containers/$$
  echo $PPID >keeper; echo $$ >client
  while :; do sleep 1 & wait; done ;;
ps)
  for id in $(ls containers); do
    for word; do case $word in --filter=label=*) grep -qsxF -- "--label=${word#*=label=}" containers/$id || continue 2 ;; esac; done
    echo $id
  done ;;
rm) shift 2; cd containers; rm "$@" ;;
esac
`

// newFakeDocker returns the directory of a runtime that has one container of another node.
func newFakeDocker(t *testing.T) string {
	t.Helper()
	dir := t.TempDir()
	// A shell writes the program: a descriptor for writing in this process could leak to a fork,
	// and make it busy.
	setup := exec.Command("sh", "-ec",
		"cat >docker; chmod +x docker; mkdir containers; echo --label="+nodeLabel("other")+" >containers/other")
	setup.Dir, setup.Stdin = dir, strings.NewReader(fakeDocker)
	if out, err := setup.CombinedOutput(); err != nil {
		t.Fatal(err, string(out))
	}
	return dir
}

func containerConfig(dir string) Config {
	return Config{
		Command:     []string{dir + "/docker", "run", "--name=server", "image"},
		Mark:        dir,
		StopTimeout: patience,
		Once:        true,
	}
}

// awaitContainers waits until the runtime has the other node's container and those of these
// clients.
func awaitContainers(t *testing.T, dir string, clients ...int) {
	t.Helper()
	want := strings.TrimSpace(strings.Trim(fmt.Sprint(clients), "[]") + " other")
	wait.Until(t, patience, func() error {
		paths, _ := filepath.Glob(dir + "/containers/*")
		if got := strings.ReplaceAll(strings.Join(paths, " "), dir+"/containers/", ""); got != want {
			return fmt.Errorf("the containers are %q, want %q", got, want)
		}
		return nil
	})
}

func TestContainer_KillReloadStop(t *testing.T) {
	t.Parallel()
	dir := newFakeDocker(t)
	s := run(t, "", func(c *Config) { *c = containerConfig(dir) })
	first := pid(t, dir, "client")
	if err := s.Kill(t.Context(), "it hangs"); err != nil {
		t.Fatal(err)
	}
	if _, err := os.Stat(fmt.Sprint(dir, "/containers/", first)); err == nil {
		t.Fatal("Kill returned before the container was removed")
	}
	second := pidAfter(t, dir, "client", first)

	released, pipes := s.Release()
	_ = s.end()
	for _, pipe := range pipes {
		_ = pipe.SetReadDeadline(time.Time{}) // as in the next process, which opens them again
	}
	next, err := New(containerConfig(dir))
	if err != nil {
		t.Fatal(err)
	}
	if err := next.Adopt(released, pipes, true); err != nil {
		t.Fatal(err)
	}
	done := make(chan error, 1)
	go func() { done <- next.Run(t.Context()) }()
	if state, _ := next.State(); state.Phase != Running {
		t.Errorf("after a reload: %+v", state)
	}
	awaitContainers(t, dir, second)
	next.Leave()
	if err := next.End(t.Context(), patience, "the test is over"); err != nil {
		t.Error(err)
	}
	t.Cleanup(func() { <-done })
	if _, err := os.Stat(dir + "/terminated"); err != nil {
		t.Error("the server got no SIGTERM:", err)
	}
	awaitContainers(t, dir)
}

func TestContainer_NodeIsKilled(t *testing.T) {
	if dir := os.Getenv("CHILD_TEST_DOCKER"); dir != "" {
		c, err := New(containerConfig(dir))
		if err != nil {
			t.Fatal(err)
		}
		_ = c.Run(t.Context()) // until it is killed
		return
	}
	t.Parallel()
	dir := newFakeDocker(t)
	startNode := func() *exec.Cmd {
		cmd := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^TestContainer_NodeIsKilled$")
		cmd.Env = append(os.Environ(), "CHILD_TEST_DOCKER="+dir)
		if err := cmd.Start(); err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = cmd.Wait() })
		return cmd
	}
	node := startNode()
	first := pid(t, dir, "client")
	_ = node.Process.Kill()
	awaitContainers(t, dir)

	// Without its keeper the container stays, and the next node removes it as soon as the runtime
	// answers.
	node = startNode()
	second := pidAfter(t, dir, "client", first)
	signals.Send(t, node.Process.Pid, syscall.SIGSTOP)
	signals.Send(t, pid(t, dir, "keeper"), syscall.SIGKILL)
	_ = node.Process.Kill()
	dead(t, second)
	awaitContainers(t, dir, second)
	if err := os.WriteFile(dir+"/down", nil, 0o600); err != nil {
		t.Fatal(err)
	}
	s := run(t, "", func(c *Config) { *c = containerConfig(dir) })
	wait.Until(t, patience, func() error {
		if state, _ := s.State(); state.Phase != Unclear || !strings.Contains(s.Startup().Failure, "Cannot connect") {
			return fmt.Errorf("it is %+v", state)
		}
		return nil
	})
	if err := os.Remove(dir + "/down"); err != nil {
		t.Fatal(err)
	}
	awaitContainers(t, dir, pidAfter(t, dir, "client", second))
	if failure := s.Startup().Failure; failure != "" {
		t.Error("it still reports", failure)
	}
	_ = s.end()
	awaitContainers(t, dir)
}
