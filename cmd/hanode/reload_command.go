// SPDX-License-Identifier: Apache-2.0

//go:build linux

package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/hastate/hastate/gate"
	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/process/reload"
)

// controlRequest asks for a reload, or else for the node's status.
type controlRequest struct {
	Reload, Force bool
	// Env replaces the node's environment, unless it is nil.
	Env []string
}

type controlResponse struct {
	Error, Version, Pending string
	Routes                  *gate.RoutingTable
}

// reloadTimeout bounds 'hanode reload'. It is below the unit's TimeoutStartSec, which also applies to reloads.
const reloadTimeout = 14 * time.Minute

func newReloadCommand() *cobra.Command {
	req, withEnv := controlRequest{Reload: true}, false
	cmd := &cobra.Command{
		Use:   "reload PID",
		Short: "Switch a running node to a new binary or configuration",
		Long: `Make the 'hanode run' with this PID read its binary and config file again. Its ports
stay open, running requests finish, and a gate-fenced model server keeps running
unless its command has changed. 'systemctl reload hanode' runs this command.

It returns when the node and its model server are ready again. If the new binary or
configuration is refused, the node keeps the old ones, and the exit code is 1.`,
		RunE: func(cmd *cobra.Command, args []string) error {
			pid, err := strconv.Atoi(strings.Join(args, " "))
			if err != nil || pid < 1 {
				return usageError{errors.New("reload needs one argument: the process ID of 'hanode run'")}
			}
			if withEnv {
				_ = os.Unsetenv("NOTIFY_SOCKET")
				req.Env = os.Environ()
			}
			res, err := requestReload(cmd.Context(), pid, req)
			if err == nil {
				fmt.Fprintln(cmd.OutOrStdout(), "reloaded hanode", res.Version+":", cmp.Or(res.Pending, "ready"))
			}
			return err
		},
	}
	cmd.Flags().BoolVar(&req.Force, "force", false, "interrupt requests that neither finish nor move within the drain timeout")
	cmd.Flags().BoolVar(&withEnv, "env", false, "replace the node's environment variables with those of this command")
	return cmd
}

func requestReload(ctx context.Context, pid int, req controlRequest) (res controlResponse, err error) {
	ctx, cancel := context.WithTimeout(ctx, reloadTimeout)
	defer cancel()
	if err := reload.Call(ctx, pid, controlRequest{}, &res); err != nil {
		return res, err
	}
	wasReady := res.Pending == "" // otherwise it may be waiting for hosts that are not set up yet
	if err := reload.Call(ctx, pid, req, &res); err != nil {
		return res, err
	} else if res.Error != "" {
		return res, errors.New(res.Error)
	}
	_ = retry.Poll(ctx, 100*time.Millisecond, func() bool {
		err = reload.Call(ctx, pid, controlRequest{}, &res)
		return err != nil || res.Pending == "" || !wasReady
	})
	if ctx.Err() != nil {
		return res, fmt.Errorf("the node has reloaded, but is not ready: %s", res.Pending)
	}
	return res, err
}
