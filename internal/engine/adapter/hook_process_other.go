// SPDX-License-Identifier: Apache-2.0

//go:build !linux

package adapter

import (
	"context"
	"errors"
	"os/exec"
)

// runInGroup refuses to start a promote hook: only Linux can kill it when this process dies.
func runInGroup(context.Context, *exec.Cmd) error {
	return errors.New("promote hooks need Linux")
}
