// SPDX-License-Identifier: Apache-2.0

package adapter

import (
	"bufio"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/hastate/hastate/internal/testutil/wait"
)

// hookScript waits, in a process of its own that says that it is up, until the test
// lets go. The kernel has its order only a moment after the hook has begun.
const hookScript = `
while [ -p /proc/$$/fd/10 ] && ! grep -q '^flags:.*2....$' /proc/$$/fdinfo/10; do :; done
exec 5>"$DIR/alive"
sh -c 'echo up >&5; cat "$DIR/end"; echo lived >&5'`

// A node is killed while it runs a hook, or after that.
func TestHook_WhoseNodeIsKilled(t *testing.T) {
	if action := os.Getenv("HOOK_TEST_ACTION"); action != "" {
		err := runHook(t.Context(), []string{"sh", "-c", os.Getenv("HOOK_TEST_SCRIPT")}, order{Action: action})
		fmt.Println("hook ended:", err)
		_, _ = io.Copy(io.Discard, os.Stdin) // until it is killed
		return
	}
	for name, tc := range map[string]struct {
		action, script string
		ended, lives   bool
	}{
		"promoting":                {action: "promote", script: hookScript + "; true"},
		"demoting":                 {action: "demote", script: hookScript + "; true", lives: true},
		"what a promotion started": {action: "promote", script: hookScript + " &", ended: true, lives: true},
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			for _, fifo := range []string{"alive", "end"} {
				if err := syscall.Mkfifo(filepath.Join(dir, fifo), 0o600); err != nil {
					t.Fatal(err)
				}
			}
			node := exec.Command(os.Args[0], "-test.run=^TestHook_WhoseNodeIsKilled$")
			node.Env = append(os.Environ(), "HOOK_TEST_ACTION="+tc.action, "HOOK_TEST_SCRIPT="+tc.script, "DIR="+dir)
			stdin, err := node.StdinPipe()
			if err != nil {
				t.Fatal(err)
			}
			defer func() { _ = stdin.Close() }()
			stdout, err := node.StdoutPipe()
			if err != nil {
				t.Fatal(err)
			}
			if err := node.Start(); err != nil {
				t.Fatal(err)
			}
			alive, err := os.Open(filepath.Join(dir, "alive"))
			if err != nil {
				t.Fatal(err)
			}
			defer func() { _ = alive.Close() }()
			said := bufio.NewReader(alive)
			if up, err := said.ReadString('\n'); up != "up\n" {
				t.Fatalf("the hook said %q, %v", up, err)
			}
			if tc.ended {
				if line, err := bufio.NewReader(stdout).ReadString('\n'); line != "hook ended: <nil>\n" {
					t.Fatalf("the node said %q, %v", line, err)
				}
			}
			_ = node.Process.Kill()
			_ = node.Wait()
			letGo := func() error {
				end, err := os.OpenFile(filepath.Join(dir, "end"), os.O_WRONLY|syscall.O_NONBLOCK, 0)
				if err != nil {
					return err
				}
				return end.Close()
			}
			if tc.lives {
				wait.Until(t, 10*time.Second, letGo)
			} else {
				// One that lives says so then, and is not left behind.
				defer time.AfterFunc(10*time.Second, func() { _ = letGo() }).Stop()
			}
			// The end comes when all processes of the hook have ended.
			rest, err := io.ReadAll(said)
			if lived := strings.Contains(string(rest), "lived"); err != nil || lived != tc.lives {
				t.Errorf("lived: %v, want %v (%v)", lived, tc.lives, err)
			}
		})
	}
}
