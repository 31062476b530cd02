// SPDX-License-Identifier: Apache-2.0

package proc

import (
	"context"
	"os/exec"
	"time"
)

// killed is how long a process that was killed may take to end, on a busy machine, too.
const killed = time.Second

// HungError is a process that was killed and has not ended: it hangs in the kernel, mostly over a
// disk or a device, where no signal reaches it. It does nothing else any more.
type HungError struct {
	// Ended is closed when it has ended after all.
	Ended <-chan struct{}
}

func (e *HungError) Error() string {
	return "the process was killed but has not exited: it is stuck in the kernel on disk or device I/O"
}

// WaitForGroup is cmd.Wait for a command that is killed when ctx ends. It does not wait for one that hangs:
// then the error is a *HungError, and nobody may touch cmd any more.
func WaitForGroup(ctx context.Context, cmd *exec.Cmd) error {
	ended := make(chan struct{})
	err := error(nil)
	go func() {
		defer close(ended)
		err = cmd.Wait()
	}()
	select {
	case <-ended:
		return err
	case <-ctx.Done():
	}
	select {
	case <-ended:
		return err
	case <-time.After(killed):
		return &HungError{Ended: ended}
	}
}
