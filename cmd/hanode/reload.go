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

	"github.com/spf13/cobra"

	"github.com/hastate/hastate/internal/api/appgate"
	"github.com/hastate/hastate/internal/reload/reloader"
)

func newReloadCommand() *cobra.Command {
	req := reloader.Request{Reload: true}
	withEnv := false
	cmd := &cobra.Command{
		Use:   "reload PID",
		Short: "Switch a running node or application gate to a new binary or configuration",
		Long: `Make the 'hanode run' with this PID read its binary and config file again. Its ports
stay open, running requests finish, and a gate-fenced model server keeps running
unless its command or environment has changed. 'systemctl reload hanode' runs this command.

It returns when the node and its model server are ready again. If the new binary or
configuration is refused, the node keeps the old ones, and the exit code is 1.
It is also 1 if the model server exits while it starts.

A 'hanode gate' reloads in the same way. Its new process takes over once a member has responded.`,
		RunE: func(cmd *cobra.Command, args []string) error {
			pid, err := strconv.Atoi(strings.Join(args, " "))
			if err != nil || pid < 1 {
				return usageError{errors.New("reload needs one argument: the process ID of 'hanode run'")}
			}
			if withEnv {
				_ = os.Unsetenv("NOTIFY_SOCKET")
				req.Env = os.Environ()
			}
			res, err := reloader.Reload(cmd.Context(), pid, req)
			for _, warning := range res.Warnings {
				fmt.Fprintln(cmd.ErrOrStderr(), "hanode: warning:", warning)
			}
			if err == nil {
				fmt.Fprintln(cmd.OutOrStdout(), "reloaded hanode", res.Version+":", cmp.Or(res.Pending, "ready"))
			}
			return err
		},
	}
	cmd.Flags().BoolVar(&req.Force, "force", false,
		"interrupt requests that neither finish nor move within the drain timeout, "+
			"and restart a model server even if its check fails or its group needs its version")
	cmd.Flags().BoolVar(&withEnv, "env", false, "replace the node's environment variables with those of this command")
	return cmd
}

// serveAppGate runs a gate that can be reloaded.
func serveAppGate(ctx context.Context, cfg appgate.Config, address string) error {
	return reloader.FromContext(ctx).RunAppGate(ctx, cfg, address)
}
