// SPDX-License-Identifier: Apache-2.0

//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"golang.org/x/sys/unix"

	"github.com/hastate/hastate/internal/hanode/config"
	"github.com/hastate/hastate/internal/reload/reloader"
	"github.com/hastate/hastate/node"
)

func newConfigCheckCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "check [flags] [-- COMMAND [ARGS]]",
		Short: "Validate a configuration without starting a node",
		Long: `Validate the config file, environment variables and flags that 'hanode run' would
use, including certificates, key files, hooks and the model server's command.
If there is a node.env next to the config file, its variables apply, as they do in the service.
It opens no port, does not read the data directory, and changes nothing on disk.

Exit code 0 means valid (warnings go to standard error), 2 means invalid.`,
		Example: "  hanode config check -c /etc/hanode/hanode.yaml --print",
	}
	show := cmd.Flags().Bool("print", false,
		"print the effective values as YAML, without secrets: "+
			"commands' arguments and URLs' credentials and queries are hidden")
	var variables map[string]string
	withOptions(cmd, func(cmd *cobra.Command, o config.Options) error {
		if err := checkOptions(cmd.Context(), o, cmd.ErrOrStderr()); err != nil {
			return usageError{err}
		}
		if *show {
			return config.Print(cmd.OutOrStdout(), o, slices.Sorted(maps.Keys(variables)))
		}
		fmt.Fprintln(cmd.OutOrStdout(), "configuration is valid")
		return nil
	})
	check := cmd.RunE
	cmd.RunE = func(cmd *cobra.Command, args []string) (err error) {
		if file, _ := cmd.Flags().GetString("config"); file != "" {
			variables, err = config.ReadEnvFile(filepath.Join(filepath.Dir(file), config.EnvFile), cmd.ErrOrStderr())
		}
		if errors.Is(err, os.ErrPermission) { // systemd reads it as root
			fmt.Fprintln(cmd.ErrOrStderr(), "hanode: warning: this check leaves out", config.EnvFile+":", err)
		} else if err != nil {
			return usageError{err}
		}
		defer config.SetEnv(variables)()
		return check(cmd, args)
	}
	return groupFlags(cmd, flagGroup{"Flags, besides those of 'hanode run'", []string{"config", "print"}})
}

// checkOptions runs the validation of runNode without its side effects.
func checkOptions(ctx context.Context, o config.Options, stderr io.Writer) error {
	_, _, err := checkedServer(ctx, o, stderr)
	return err
}

// checkReload tells the previous process whether this one could take over.
func checkReload(ctx context.Context, o config.Options, r *reloader.Reloader) error {
	cfg, server, err := checkedServer(ctx, o, io.Discard)
	if err != nil {
		return err
	}
	if err := refuseOlderMembers(ctx, cfg); err != nil {
		return err
	}
	if server == nil {
		return r.Check(o, nil, false)
	}
	return r.Check(o, server.Child, server.gateFenced)
}

// checkedServer is checkOptions. It also returns the node's configuration, and the server that the
// node would start or nil.
func checkedServer(ctx context.Context, o config.Options, stderr io.Writer) (node.Config, *server, error) {
	childLog := o.Child.Log
	o.Child.Log = "" // newServer would create the file
	cfg, server, err := prepare(o, stderr)
	if err != nil {
		return cfg, nil, err
	}
	var errs []error
	if server != nil {
		server.OnlyCheck()
		errs = append(errs, server.close(), checkWritable(childLog))
	}
	for _, c := range cfg.Certificates {
		for _, problem := range c.Problems() {
			fmt.Fprintln(stderr, "hanode: warning:", problem)
		}
	}
	for _, warning := range cfg.Gate.APIKeys.Warnings() {
		fmt.Fprintln(stderr, "hanode: warning:", warning)
	}
	if err := checkHookWords(o); err != nil {
		errs = append(errs, err)
	} else {
		errs = append(errs, cfg.Check())
	}
	traces, err := openTraces(ctx, &cfg) // an exporter connects only to send spans
	traces.close()
	return cfg, server, errors.Join(append(errs, err)...)
}

// checkWritable reports whether the child's log file could be opened for appending.
func checkWritable(path string) error {
	if path == "" {
		return nil
	}
	err := unix.Access(path, unix.W_OK)
	if errors.Is(err, os.ErrNotExist) {
		err = unix.Access(filepath.Dir(path), unix.W_OK|unix.X_OK)
	} else if info, statErr := os.Stat(path); statErr == nil && info.IsDir() {
		err = unix.EISDIR
	}
	if err != nil {
		return fmt.Errorf("child log %s is not writable: %w", path, err)
	}
	return nil
}

// checkHookWords explains a hook whose command line was given as one word.
func checkHookWords(o config.Options) error {
	for _, in := range o.Instances {
		for _, argv := range [][]string{in.Promote, in.Demote} {
			if len(argv) == 0 || !strings.Contains(argv[0], " ") {
				continue
			}
			if _, err := exec.LookPath(argv[0]); err != nil {
				return fmt.Errorf(`hook %q is not an executable file, and is not split at spaces: `+
					`separate its words with commas, or write a JSON array such as ["sh", "-c", "..."]`,
					argv[0])
			}
		}
	}
	return nil
}
