// SPDX-License-Identifier: Apache-2.0

package main

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"

	"github.com/spf13/cobra"

	"github.com/hastate/hastate/internal/fleet/localfleet"
	"github.com/hastate/hastate/internal/fleet/provision"
)

func (a *app) upCmd() *cobra.Command {
	var dir string
	o := localfleet.Options{}
	cmd := &cobra.Command{
		Use:   "up --dir DIR",
		Short: "Run a fleet whose hosts are loopback addresses on this machine, until Ctrl-C",
		Long: `Do what init does with DIR/fleet.yaml, and then run all its nodes, their model servers and an
application gate in the foreground. It needs no root and no systemd. A node that is killed
starts again after five seconds. The logs are in DIR/logs.

The store is kept in DIR/data. If the hosts or the servers in the file have changed, the new
nodes form a new cluster with the same data. Only --fresh deletes it.`,
		Example: "  hactl up --dir fleet",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if dir == "" {
				return usagef("--dir is required")
			}
			if _, err := os.Stat(filepath.Join(dir, provision.FleetFile)); err != nil {
				return usagef("%v: describe the hosts and the models there", err)
			}
			lock, err := localfleet.Lock(dir)
			if err != nil {
				return adviceError{err, "nothing was changed: stop that one first, or use another directory"}
			}
			defer func() { _ = lock.Close() }() // only locked
			plan, err := a.prepareUp(dir, &o)
			if err != nil {
				return err
			}
			if err := localfleet.Run(cmd.Context(), plan, o); err != nil {
				return adviceError{err, "fix that, and run it again"}
			}
			return nil
		},
	}
	cmd.Flags().StringVar(&dir, "dir", "", "`directory` that has fleet.yaml")
	cmd.Flags().StringVar(&o.Listen, "listen", strings.TrimPrefix(provision.GateBundleURL, "http://"),
		"loopback `address` for clients")
	cmd.Flags().BoolVar(&o.Fresh, "fresh", false, "delete the data of earlier runs, and start with an empty store")
	return cmd
}

// prepareUp writes the directory and the admin context, and completes o.
func (a *app) prepareUp(dir string, o *localfleet.Options) (*provision.Plan, error) {
	plan, err := provision.NewPlan(fleetRequest(dir))
	if err == nil {
		err = localfleet.Check(plan)
	}
	if err != nil {
		return nil, usageError{err}
	}
	o.Hanode, err = findHanode()
	if err != nil {
		return nil, err
	}
	cfg, err := loadConfig()
	if err != nil {
		return nil, err
	}
	o.Context, err = cfg.addAdminContext(a.contextName, plan)
	if err != nil {
		return nil, err
	}
	for _, warning := range plan.Warnings {
		a.notef("warning: %s", warning)
	}
	if err = plan.Write(); err == nil {
		err = cfg.save()
	}
	if err == nil {
		o.AdminTLS, err = cfg.Contexts[o.Context].tlsConfig()
	}
	o.Context = shellWord(oneLine(o.Context))
	o.Out = a.out
	return plan, err
}

// findHanode prefers the one beside this program, which is of the same release.
func findHanode() (string, error) {
	self, _ := os.Executable() // PATH remains
	for _, name := range []string{filepath.Join(filepath.Dir(self), "hanode"), "hanode"} {
		if path, err := exec.LookPath(name); err == nil {
			return path, nil
		}
	}
	return "", errors.New("cannot find hanode: put it beside hactl, or into PATH")
}
