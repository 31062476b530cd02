// SPDX-License-Identifier: Apache-2.0

//go:build linux

package priority

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// autogroup is how the kernel shares the processor between sessions (sched(7), "The autogroup
// feature"): each gets the same part of it, whatever the nice values of the processes inside. A
// service of systemd is a session.
const autogroup = "/proc/self/autogroup"

// raiseSession does for a session what Raise does for a process. It leaves a session alone that
// others have begun: a shell, for example. Where the kernel does not share by session there is
// nothing to do.
func raiseSession(nice int) error {
	if id, err := unix.Getsid(0); err != nil || id != os.Getpid() {
		return nil //nolint:nilerr // a process always has one
	}
	now, err := sessionNice()
	if err != nil || now <= nice {
		return err
	}
	deadline := time.Now().Add(time.Second)
	for {
		err := os.WriteFile(autogroup, []byte(strconv.Itoa(nice)), 0)
		// Without CAP_SYS_ADMIN the kernel takes ten such wishes a second, of all processes
		// together.
		if !errors.Is(err, unix.EAGAIN) || time.Now().After(deadline) {
			if err != nil {
				return fmt.Errorf("raise the priority of the session: %w", err)
			}
			return nil
		}
		<-time.After(20 * time.Millisecond)
	}
}

// sessionNice is the nice value of the session; the lowest if the kernel knows none.
func sessionNice() (int, error) {
	const lowest = -offset
	text, err := os.ReadFile(autogroup)
	if errors.Is(err, fs.ErrNotExist) {
		return lowest, nil
	}
	if err != nil {
		return 0, fmt.Errorf("read the priority of the session: %w", err)
	}
	_, value, found := strings.Cut(strings.TrimSpace(string(text)), " nice ") // "/autogroup-25 nice 0"
	if !found {
		return lowest, nil // it is not shared by session
	}
	nice, err := strconv.Atoi(value)
	if err != nil {
		return 0, fmt.Errorf("read the priority of the session: %w", err)
	}
	return nice, nil
}
