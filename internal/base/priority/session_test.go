// SPDX-License-Identifier: Apache-2.0

package priority

import (
	"errors"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"
)

// TestRaise_Session runs in processes of its own: one that leads a session, as a service does, and
// one in the session of another.
func TestRaise_Session(t *testing.T) {
	if role := os.Getenv("SESSION_TEST"); role != "" {
		before, err := sessionNice()
		if err != nil || before == -offset {
			t.Skipf("this kernel does not share the processor by session here (%v)", err)
		}
		if err := Raise(-3); errors.Is(err, unix.EACCES) || errors.Is(err, unix.EPERM) {
			t.Skip("it is not allowed to raise the priority here")
		} else if err != nil {
			t.Fatal(err)
		}
		want := before
		if role == "leads" {
			want = -3
		}
		if got, err := sessionNice(); err != nil || got != want {
			t.Errorf("the session has %d, %v, want %d", got, err, want)
		}
		return
	}
	for _, role := range []string{"leads", "follows"} {
		cmd := exec.Command(os.Args[0], "-test.run=^TestRaise_Session$", "-test.v")
		cmd.Env = append(os.Environ(), "SESSION_TEST="+role)
		cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: role == "leads"}
		out, err := cmd.CombinedOutput()
		if err != nil {
			t.Errorf("%s: %v\n%s", role, err, out)
		}
		if strings.Contains(string(out), "--- SKIP") {
			t.Skipf("%s", out)
		}
	}
}
