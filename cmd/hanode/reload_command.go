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
	"github.com/hastate/hastate/internal/base/build"
	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/process/child"
	"github.com/hastate/hastate/internal/process/reload"
)

// controlRequest asks for a reload, or else for the node's status.
type controlRequest struct {
	Reload bool
	Force  bool
	// Env replaces the node's environment, unless it is nil.
	Env []string
	// Startup asks for Server in the status.
	Startup bool
}

type controlResponse struct {
	Error   string
	Version string
	Pending string
	Routes  *gate.RoutingTable
	// Server is nil if the node starts no model server, or is release 0.3.0.
	Server *child.Startup
}

// serverFailure is not nil if the model server has exited by itself, and has not come up since.
func (r controlResponse) serverFailure() error {
	if r.Server == nil || r.Server.Failure == "" {
		return nil
	}
	return errors.New(strings.Join(
		append([]string{"the model server exited: " + r.Server.Failure}, r.Server.Output...),
		"\n  | ",
	))
}

// reloadTimeout bounds 'hanode reload'. It is below the unit's TimeoutStartSec, which also applies
// to reloads.
const reloadTimeout = 14 * time.Minute

func newReloadCommand() *cobra.Command {
	req := controlRequest{Reload: true}
	withEnv := false
	cmd := &cobra.Command{
		Use:   "reload PID",
		Short: "Switch a running node to a new binary or configuration",
		Long: `Make the 'hanode run' with this PID read its binary and config file again. Its ports
stay open, running requests finish, and a gate-fenced model server keeps running
unless its command or environment has changed. 'systemctl reload hanode' runs this command.

It returns when the node and its model server are ready again. If the new binary or
configuration is refused, the node keeps the old ones, and the exit code is 1.
It is also 1 if the model server exits while it starts.`,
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
	cmd.Flags().BoolVar(&req.Force, "force", false,
		"interrupt requests that neither finish nor move within the drain timeout")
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
	}
	if res.Error != "" {
		return res, errors.New(res.Error)
	}
	if _, err := os.Stat(applyingDir); err == nil && os.Getenv("MAINPID") != "" {
		// As long as this command runs, systemd starts no other reload.
		return controlResponse{Version: build.Version(), Pending: "'hanode install' waits until it is ready"}, nil
	}
	_ = retry.Poll(ctx, 100*time.Millisecond, func() bool {
		if err = reload.Call(ctx, pid, controlRequest{Startup: true}, &res); err == nil && res.serverFailure() != nil {
			err = fmt.Errorf("the node has reloaded, but %w", res.serverFailure())
		}
		return err != nil || res.Pending == "" || !wasReady
	})
	if ctx.Err() != nil {
		return res, fmt.Errorf("the node has reloaded, but is not ready: %s", res.Pending)
	}
	return res, err
}
