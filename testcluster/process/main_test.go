// SPDX-License-Identifier: Apache-2.0

//go:build process

package process

import (
	"context"
	"fmt"
	"os"
	"os/signal"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/hastate/hastate/internal/hanode/launch"
	"github.com/hastate/hastate/internal/testutil/wait"
)

// hanodePath and hactlPath are the programs under test, enginePath plays a model server; all are
// built once.
var hanodePath, hactlPath, enginePath string

// mark is in the environment of every process that the tests start, and so in
// that of what those start themselves.
const mark = "HASTATE_PROCESS_TEST"

// TestMain lets a few clusters run at once, since their tests mostly wait. Those that are about the
// time that something takes are not parallel: they have the machine to themselves.
func TestMain(m *testing.M) {
	wait.SetParallel(3)
	os.Exit(run(m)) //nolint:forbidigo // a main like any other
}

func run(m *testing.M) int {
	// What a developer has set must not reach the programs under test.
	for _, v := range os.Environ() {
		if name, _, _ := strings.Cut(v, "="); strings.HasPrefix(name, "HANODE_") || strings.HasPrefix(name, "HACTL_") {
			_ = os.Unsetenv(name)
		}
	}
	// Under nohup they would inherit an ignored SIGHUP, but not one that is handled.
	if signal.Ignored(syscall.SIGHUP) {
		signal.Notify(make(chan os.Signal, 1), syscall.SIGHUP)
	}
	dir, err := os.MkdirTemp("", "hastate-process-")
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	defer func() { _ = os.RemoveAll(dir) }()
	// Also the own environment: processes are looked for by it at the end.
	_ = os.Setenv(mark, dir)
	_ = os.Setenv("XDG_CONFIG_HOME", filepath.Join(dir, "config"))
	hanodePath, hactlPath, enginePath = filepath.Join(dir,
		"hanode"), filepath.Join(dir, "hactl"), filepath.Join(dir, "fakeengine")
	programs := []string{"./cmd/hanode", "./cmd/hactl", "./examples/fakeengine", "./testcluster/fakerank"}
	if err := launch.Build(context.Background(), dir, programs...); err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	code := m.Run()
	// A killed node's guard first ends its server.
	pollFor(patience, func() bool { return len(marked(mark+"="+dir)) == 0 })
	if left := marked(mark + "=" + dir); len(left) > 0 {
		fmt.Fprintf(os.Stderr, "processes were left running:\n%s\n", strings.Join(left, "\n"))
		code = max(code, 1)
	}
	return code
}

// marked finds the running processes other than this one whose environment has
// an entry.
func marked(entry string) []string {
	dirs, _ := filepath.Glob("/proc/[0-9]*") // an empty list finds nothing
	var found []string
	for _, dir := range dirs {
		if filepath.Base(dir) == fmt.Sprint(os.Getpid()) {
			continue
		}
		env, err := os.ReadFile(filepath.Join(dir, "environ"))
		if err != nil || !strings.Contains("\x00"+string(env), "\x00"+entry+"\x00") {
			continue
		}
		line, _ := os.ReadFile(filepath.Join(dir, "cmdline")) // only for the text
		if len(line) == 0 {
			continue // a zombie
		}
		found = append(found, filepath.Base(dir)+" "+strings.ReplaceAll(string(line), "\x00", " "))
	}
	return found
}
