// SPDX-License-Identifier: Apache-2.0

package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"

	"github.com/spf13/cobra"

	"github.com/hastate/hastate/internal/observe/dashboard"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

func (a *app) dashboardCmd() *cobra.Command {
	var listen string
	cmd := &cobra.Command{
		Use: "dashboard", Short: "Serve the web dashboard on this machine",
		Long: `Serve the web dashboard on loopback until interrupted, and print its URL. The page acts
with your certificate. The URL contains an access token that changes at each start: do not
share it. One endpoint is enough, because the dashboard learns the other nodes from it.`,
		Example: "  hactl dashboard\n  hactl dashboard --listen 127.0.0.1:7090",
		Args:    cobra.NoArgs,
		RunE:    func(cmd *cobra.Command, _ []string) error { return a.dashboard(cmd, listen) },
	}
	cmd.Flags().StringVar(&listen, "listen", "127.0.0.1:0", "loopback `host:port` to serve on; port 0 picks a free one")
	return cmd
}

func (a *app) dashboard(cmd *cobra.Command, listen string) error {
	if err := dashboard.CheckAddress(listen); err != nil {
		return usageError{adviceError{err, "fix --listen; for remote access, use an SSH tunnel"}}
	}
	// Wrong endpoints or certificates get the same diagnosis as in other commands.
	if _, err := a.askStatus(cmd, &pb.StatusRequest{}); err != nil {
		return err
	}
	options := a.options
	if !a.verbose {
		options.Logger = slog.New(slog.DiscardHandler) // the page shows what is wrong
	}
	server, err := dashboard.Listen(listen, options, a.secure)
	if err != nil {
		return adviceError{
			fmt.Errorf("start the dashboard: %w", err),
			"choose another --listen, or omit it for a free port",
		}
	}
	if a.forPeople() {
		_, err = fmt.Fprintf(a.out, "Dashboard: %s\nCtrl-C stops it.\n", server.URL())
	} else {
		raw, _ := json.Marshal(map[string]string{"url": server.URL()}) // strings always marshal
		err = a.printJSON(raw, true)
	}
	if err != nil {
		return errors.Join(err, server.Close())
	}
	return server.Serve(cmd.Context())
}
